BEGIN TRANSACTION;
CREATE TABLE echomq_once (
    "key" VARCHAR(200) NOT NULL,
    added_at DATETIME NOT NULL,
    PRIMARY KEY ("key")
);
INSERT INTO "echomq_once" VALUES('paid:1','2026-12-26 10:45:54.091544');
CREATE TABLE echomq_outbox (
    id VARCHAR(14) NOT NULL,
    call TEXT NOT NULL,
    added_at DATETIME NOT NULL,
    PRIMARY KEY (id)
);
INSERT INTO "echomq_outbox" VALUES('JOB0TBrP3kNG0u','{"v":1,"added_ms":1798281954108,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane":"acme","priority":3,"id":"JOB0TBrP3kNG0u"},"envelope":{"v":1,"job":"note","args":["outbox"],"kwargs":{},"meta":{"a":1}}}','2026-12-26 10:45:54.108448');
CREATE INDEX ix_echomq_once_added_at ON echomq_once (added_at);
COMMIT;
