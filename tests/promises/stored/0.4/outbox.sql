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
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFvtdIG','{"v":1,"added_ms":1798449027279,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","id":"JOB0TF4OFvtdIG","own_id":"row-1"},"envelope":{"v":1,"job":"note","args":["row with an id"],"kwargs":{},"own_id":"row-1"}}','2026-12-28 09:10:27.279795');
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFz1Diy','{"v":1,"added_ms":1798449027290,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","id":"JOB0TF4OFz1Diy","own_id":"row-1"},"envelope":{"v":1,"job":"note","args":["row with an id"],"kwargs":{},"own_id":"row-1"}}','2026-12-28 09:10:27.290397');
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFz1Diz','{"v":1,"added_ms":1798449027290,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"held","dedup":{"key":"taken","window":null,"replace":false},"id":"JOB0TF4OFz1Diz"},"envelope":{"v":1,"job":"note","args":["must not run"],"kwargs":{}}}','2026-12-28 09:10:27.290657');
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFz1Dj0','{"v":1,"added_ms":1798449027290,"options":{"debounce_or_throttle":{"key":"daily","window_ms":315360000000,"replace":false},"when":{"at_ms":null,"delay_ms":null},"queue":"books","dedup":{"key":"daily","window":null,"replace":false},"id":"JOB0TF4OFz1Dj0"},"envelope":{"v":1,"job":"note","args":["row with a throttle"],"kwargs":{}}}','2026-12-28 09:10:27.290821');
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFz1Dj1','{"v":1,"added_ms":1798449027290,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","id":"JOB0TF4OFz1Dj1"},"envelope":{"v":1,"job":"note","args":["row with hours"],"kwargs":{},"during":"00:00-24:00;*;UTC;"}}','2026-12-28 09:10:27.290972');
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFzIor2','{"v":1,"added_ms":1798449027291,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"a","id":"JOB0TF4OFzIor2"},"envelope":{"v":1,"job":"book","args":["a",4],"kwargs":{},"lane_ordered":true}}','2026-12-28 09:10:27.291127');
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFzIor3','{"v":1,"added_ms":1798449027291,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"items","id":"JOB0TF4OFzIor3"},"envelope":{"v":1,"job":"embed","args":[{"word":"row"},"m0"],"kwargs":{}}}','2026-12-28 09:10:27.291269');
INSERT INTO "echomq_outbox" VALUES('JOB0TF4OFzIor4','{"v":1,"added_ms":1798449027291,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"3 1000 1000","lane":"joins","dedup":{"key":"row","window":null,"replace":false},"id":"JOB0TF4OFzIor4"},"envelope":{"v":1,"job":"join","args":[null],"kwargs":{},"takes":[[0,"all"]]},"children":[{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books"},"envelope":{"v":1,"job":"note","args":[null],"kwargs":{},"takes":[[0,"one"]]},"children":[{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books"},"envelope":{"v":1,"job":"note","args":["row"],"kwargs":{}}}],"shares":2},{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books"},"envelope":{"v":1,"job":"note","args":["flow"],"kwargs":{}},"shares":2}]}','2026-12-28 09:10:27.291486');
CREATE INDEX ix_echomq_once_added_at ON echomq_once (added_at);
COMMIT;
