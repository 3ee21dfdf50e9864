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
INSERT INTO "echomq_outbox" VALUES('JOB0Ta3i2EJXzF','{"v":1,"added_ms":1799541638605,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0Ta3i2EJXzF","own_id":"own"},"envelope":{"v":1,"job":"note","args":["own id"],"kwargs":{},"own_id":"own","result_ttl_ms":0,"receipt":"4654702730fc1867","server":"3e11e303"}}','2027-01-10 00:40:38.605205');
INSERT INTO "echomq_outbox" VALUES('JOB0Ta3i2EskUj','{"v":1,"added_ms":1799541638608,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0Ta3i2EskUj","own_id":"given"},"envelope":{"v":1,"job":"note","args":["given id"],"kwargs":{},"own_id":"given","result_ttl_ms":0,"receipt":"","server":"3e11e303"}}','2027-01-10 00:40:38.608365');
INSERT INTO "echomq_outbox" VALUES('JOB0Ta3i2G193P','{"v":1,"added_ms":1799541638611,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0Ta3i2G193P","own_id":"flow"},"envelope":{"v":1,"job":"note","args":["parent"],"kwargs":{},"own_id":"flow","result_ttl_ms":0,"receipt":"ae4def2bfb2a4880","server":"3e11e303"},"children":[{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default"},"envelope":{"v":1,"job":"note","args":["child"],"kwargs":{}}}]}','2027-01-10 00:40:38.611153');
INSERT INTO "echomq_outbox" VALUES('JOB0Ta3i2UmHgL','{"v":1,"added_ms":1799541638663,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0Ta3i2UmHgL"},"envelope":{"v":1,"job":"note","args":["of a test"],"kwargs":{},"receipt":"842a2f1812867684","server":"test"}}','2027-01-10 00:40:38.663273');
INSERT INTO "echomq_outbox" VALUES('JOB0Ta3i2XKfz1','{"v":1,"added_ms":1799541638672,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0Ta3i2XKfz1"},"envelope":{"v":1,"job":"billing.charge","args":[],"kwargs":{},"receipt":"978fd46f713b056e","result_ttl_ms":3600000,"server":"b8c0660a"}}','2027-01-10 00:40:38.672763');
CREATE INDEX ix_echomq_once_added_at ON echomq_once (added_at);
COMMIT;
