BEGIN TRANSACTION;
CREATE TABLE echomq_once (
	"key" VARCHAR(200) NOT NULL, 
	added_at DATETIME NOT NULL, 
	PRIMARY KEY ("key")
);
CREATE TABLE echomq_outbox (
	id VARCHAR(14) NOT NULL, 
	call TEXT NOT NULL, 
	added_at DATETIME NOT NULL, 
	PRIMARY KEY (id)
);
INSERT INTO "echomq_outbox" VALUES('JOB0TKMjYi0hm5','{"v":1,"added_ms":1798724710586,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","id":"JOB0TKMjYi0hm5"},"envelope":{"v":1,"job":"number","args":[5],"kwargs":{},"receipt":"deb4dad99b373709"}}','2026-12-31 13:45:10.586350');
INSERT INTO "echomq_outbox" VALUES('JOB0TKMjYiIJ0n','{"v":1,"added_ms":1798724710587,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","id":"JOB0TKMjYiIJ0n"},"envelope":{"v":1,"job":"number","args":[7],"kwargs":{},"receipt":"35a653d9722ebe96"},"children":[{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books"},"envelope":{"v":1,"job":"number","args":[6],"kwargs":{}}}]}','2026-12-31 13:45:10.587741');
CREATE INDEX ix_echomq_once_added_at ON echomq_once (added_at);
COMMIT;
