BEGIN TRANSACTION;
CREATE TABLE echomq_once (
    "key" VARCHAR(200) NOT NULL,
    added_at DATETIME NOT NULL,
    PRIMARY KEY ("key")
);
INSERT INTO "echomq_once" VALUES('paid:17','2026-12-26 03:12:28.249029');
CREATE TABLE echomq_outbox (
    id VARCHAR(14) NOT NULL,
    call TEXT NOT NULL,
    added_at DATETIME NOT NULL,
    PRIMARY KEY (id)
);
INSERT INTO "echomq_outbox" VALUES('JOB0TBL05wrZuG','{"v":1,"added_ms":1798254748246,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"shop:mail","id":"JOB0TBL05wrZuG"},"envelope":{"v":1,"job":"mail","args":["ada"],"kwargs":{"subject":"Grüße"}}}','2026-12-26 03:12:28.246964');
INSERT INTO "echomq_outbox" VALUES('JOB0TBL05xQlyG','{"v":1,"added_ms":1798254748248,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"shop:default","lane_rule":"2 10 1000","lane":"crm:acme","priority":5,"id":"JOB0TBL05xQlyG"},"envelope":{"v":1,"job":"sync","args":["acme"],"kwargs":{},"max_attempts":3,"timeout_ms":60000,"meta":{"trace":"a1"},"send_on_dead":"alert","on_dead":"alert","result_ttl_ms":3600000}}','2026-12-26 03:12:28.248621');
INSERT INTO "echomq_outbox" VALUES('JOB0TBL05xQlyH','{"v":1,"added_ms":1798254748248,"options":{"when":{"at_ms":3786912000000,"delay_ms":null},"queue":"shop:mail","id":"JOB0TBL05xQlyH","expires_ms":3600000},"envelope":{"v":1,"job":"mail","args":["at"],"kwargs":{},"at_ms":3786912000000}}','2026-12-26 03:12:28.248819');
INSERT INTO "echomq_outbox" VALUES('JOB0TBL05xQlyI','{"v":1,"added_ms":1798254748248,"options":{"when":{"at_ms":null,"delay_ms":1728000000000},"queue":"shop:mail","id":"JOB0TBL05xQlyI","expires_ms":3600000},"envelope":{"v":1,"job":"mail","args":["after"],"kwargs":{},"delay_ms":1728000000000}}','2026-12-26 03:12:28.248959');
CREATE INDEX ix_echomq_once_added_at ON echomq_once (added_at);
COMMIT;
