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
INSERT INTO "echomq_outbox" VALUES('JOB0THrgZdK520','{"v":1,"added_ms":1798594529317,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"row","id":"JOB0THrgZdK520"},"envelope":{"v":1,"job":"book","args":["row",0],"kwargs":{},"lane_ordered":true}}','2026-12-30 01:35:29.318403');
INSERT INTO "echomq_outbox" VALUES('JOB0THrgZhISqu','{"v":1,"added_ms":1798594529331,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","id":"JOB0THrgZhISqu"},"envelope":{"v":1,"job":"total","args":[null],"kwargs":{},"takes":[[0,"all"]]},"children":[{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"row","id":"JOB0THrgZhISqv"},"envelope":{"v":1,"job":"book","args":["row",1],"kwargs":{},"lane_ordered":true}},{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"row","id":"JOB0THrgZhISqw"},"envelope":{"v":1,"job":"book","args":["row",2],"kwargs":{},"lane_ordered":true}}]}','2026-12-30 01:35:29.331563');
INSERT INTO "echomq_outbox" VALUES('JOB0THrgZha3yy','{"v":1,"added_ms":1798594529332,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"row","id":"JOB0THrgZha3yy"},"envelope":{"v":1,"job":"book","args":["row",3],"kwargs":{},"lane_ordered":true}}','2026-12-30 01:35:29.332261');
INSERT INTO "echomq_outbox" VALUES('JOB0THrgZrncfI','{"v":1,"added_ms":1798594529369,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"other","id":"JOB0THrgZrncfI"},"envelope":{"v":1,"job":"total","args":[null],"kwargs":{},"takes":[[0,"all"]]},"children":[{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"row","id":"JOB0THrgZrncfJ"},"envelope":{"v":1,"job":"book","args":["row",4],"kwargs":{},"lane_ordered":true}},{"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"row","id":"JOB0THrgZrncfK"},"envelope":{"v":1,"job":"book","args":["row",5],"kwargs":{},"lane_ordered":true}}]}','2026-12-30 01:35:29.369266');
INSERT INTO "echomq_outbox" VALUES('JOB0THrgZs5DnM','{"v":1,"added_ms":1798594529369,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"books","lane_rule":"1 0 0","lane":"row","id":"JOB0THrgZs5DnM"},"envelope":{"v":1,"job":"book","args":["row",6],"kwargs":{},"lane_ordered":true}}','2026-12-30 01:35:29.369759');
INSERT INTO "echomq_outbox" VALUES('JOB0THrgZsMovQ','{"v":1,"added_ms":1798594529370,"options":{"when":{"at_ms":null,"delay_ms":null},"queue":"held","id":"JOB0THrgZsMovQ"},"envelope":{"v":1,"job":"update","args":[{"key":"8736d661-aaa5-463e-95bf-3ecd4dfb24d0","name":null,"email":null,"address":{"city":"nowhere","zipCode":"10115"},"earlier":[{"city":"nowhere","zipCode":null},{"city":"nowhere","zipCode":null}],"by_use":{"bills":{"city":"Köln","zipCode":null}},"wrapped":[{"city":"nowhere","zipCode":null}]}],"kwargs":{},"unset":[[[0],["key","name"]],[[0,"address"],["city"]],[[0,"earlier",0],["city","zipCode"]],[[0,"earlier",1],["zipCode"]],[[0,"by_use","bills"],["zipCode"]],[[0,"wrapped",0],["city"]]]}}','2026-12-30 01:35:29.370135');
CREATE INDEX ix_echomq_once_added_at ON echomq_once (added_at);
COMMIT;
