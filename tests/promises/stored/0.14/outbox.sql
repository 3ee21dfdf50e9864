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
INSERT INTO "echomq_outbox" VALUES('JOB0TaDRYh1po8','{"v":1,"added_ms":1799549811661,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0TaDRYh1po8","own_id":"own"},"envelope":{"v":1,"job":"note","args":["own id"],"kwargs":{},"own_id":"own","result_ttl_ms":0,"receipt":"5ecc16ce75eadf99","server":"3e11e303"}}','2027-01-10 02:56:51.662014');
INSERT INTO "echomq_outbox" VALUES('JOB0TaDRYhsd5m','{"v":1,"added_ms":1799549811665,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0TaDRYhsd5m","own_id":"given"},"envelope":{"v":1,"job":"note","args":["given id"],"kwargs":{},"own_id":"given","result_ttl_ms":0,"receipt":"-f412270375bcad97","server":"3e11e303"}}','2027-01-10 02:56:51.665386');
INSERT INTO "echomq_outbox" VALUES('JOB0TaDRYj11qX','{"v":1,"added_ms":1799549811668,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0TaDRYj11qX","own_id":"flow"},"envelope":{"v":1,"job":"note","args":["parent"],"kwargs":{},"own_id":"flow","result_ttl_ms":0,"receipt":"f517b6c3f821a8e9","server":"3e11e303"},"children":[{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default"},"envelope":{"v":1,"job":"note","args":["child"],"kwargs":{}}}]}','2027-01-10 02:56:51.668557');
INSERT INTO "echomq_outbox" VALUES('JOB0TaDRZ1kY7P','{"v":1,"added_ms":1799549811734,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0TaDRZ1kY7P"},"envelope":{"v":1,"job":"note","args":["of a test"],"kwargs":{},"receipt":"185e42210d82a6cc","server":"test"}}','2027-01-10 02:56:51.734985');
INSERT INTO "echomq_outbox" VALUES('JOB0TaDRZ5ivqC','{"v":1,"added_ms":1799549811748,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"default","id":"JOB0TaDRZ5ivqC"},"envelope":{"v":1,"job":"billing.charge","args":[],"kwargs":{},"receipt":"7d60607be15c5e8e","result_ttl_ms":3600000,"server":"b8c0660a"}}','2027-01-10 02:56:51.749016');
CREATE INDEX ix_echomq_once_added_at ON echomq_once (added_at);
COMMIT;
