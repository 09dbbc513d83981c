BEGIN TRANSACTION;
CREATE TABLE api_tokens (
	scope VARCHAR NOT NULL, 
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	secret_hash VARCHAR(64) NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	expires_unix_s BIGINT NOT NULL, 
	issuers JSON NOT NULL, 
	UNIQUE (secret_hash)
);
CREATE TABLE audit_details (
	digest VARCHAR(66) NOT NULL, 
	text TEXT NOT NULL, 
	PRIMARY KEY (digest)
);
INSERT INTO "audit_details" VALUES('0x84bdeb5ac8a7352268429e2ac0bdc9f89cd183345516a4f9a4ae503647b923b5','{"digest": "0x5a24778dd5b6c4a2081f5e3c06f82f5437bc016aff6b61bf85f1224ade3d80c4", "file": "a file", "register": true, "dataset": "stays", "revoke_others": true}');
INSERT INTO "audit_details" VALUES('0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','{"dataset": "stays", "revoked": [], "extended": []}');
INSERT INTO "audit_details" VALUES('0xff22ad0343e406b0cc72e272c75ddb207ad1363eb4691521784c3498989104eb','{"name": "stays", "disclosure_digest": "0xe159b1ca49d9a3d3bb73ee8572ecbe55c4b9b3678cb5e098c4970fda5e8c986b"}');
CREATE TABLE audit_log (
	number BIGINT NOT NULL, 
	time_unix_s BIGINT NOT NULL, 
	principal VARCHAR(200) NOT NULL, 
	role VARCHAR(200) NOT NULL, 
	operation VARCHAR(200) NOT NULL, 
	task BIGINT, 
	round BIGINT, 
	node VARCHAR(42), 
	outcome VARCHAR(10) NOT NULL, 
	reason VARCHAR(200), 
	correlation_id VARCHAR(200) NOT NULL, 
	body_digest VARCHAR(66), 
	previous_hash VARCHAR(66) NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	PRIMARY KEY (number), 
	UNIQUE (previous_hash)
);
INSERT INTO "audit_log" VALUES(1,1799150559,'uid 0','host','submit records for task 0x5a24778dd5b6c4a2081f5e3c06f82f5437bc016aff6b61bf85f1224ade3d80c4',NULL,NULL,NULL,'started',NULL,'b9f3181fb9d84371abc4711a2e731cec','0x84bdeb5ac8a7352268429e2ac0bdc9f89cd183345516a4f9a4ae503647b923b5','0x0000000000000000000000000000000000000000000000000000000000000000','0x39b3590768e35a2fe7a4f0f999380483d5ca613c0a0b3fa94e45e5d8958e12aa');
INSERT INTO "audit_log" VALUES(2,1799150560,'uid 0','host','submit records for task 0x5a24778dd5b6c4a2081f5e3c06f82f5437bc016aff6b61bf85f1224ade3d80c4',NULL,NULL,NULL,'done',NULL,'b335a20d18c6498499af476d08a09c98','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x39b3590768e35a2fe7a4f0f999380483d5ca613c0a0b3fa94e45e5d8958e12aa','0xdfaab6c8c65cf52b6ffc680f435451fce8d01e5d7b4c4fa2439820512138fffb');
INSERT INTO "audit_log" VALUES(3,1799150565,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'6fb719d5f3d54a6ea6d6a68e48302583','0xff22ad0343e406b0cc72e272c75ddb207ad1363eb4691521784c3498989104eb','0xdfaab6c8c65cf52b6ffc680f435451fce8d01e5d7b4c4fa2439820512138fffb','0x63670e94fcc797b64e39dcc3fb68795b8cee42fdfe8db50baf36dd2744435dcb');
INSERT INTO "audit_log" VALUES(4,1799150565,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'7a25f7ca613344e7bbdf03d1de567516',NULL,'0x63670e94fcc797b64e39dcc3fb68795b8cee42fdfe8db50baf36dd2744435dcb','0x68c1cda84b9b7aa3badd84912192cae92e504f7c9cd5223a2ca23b55935b3de9');
CREATE TABLE audit_refusals (
	kind VARCHAR(64) NOT NULL, 
	principal VARCHAR(200) NOT NULL, 
	entry JSON NOT NULL, 
	more BIGINT NOT NULL, 
	since_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (kind)
);
CREATE TABLE jobs (
	id INTEGER NOT NULL, 
	job TEXT NOT NULL, 
	PRIMARY KEY (id)
);
CREATE TABLE sent_notices (
	digest VARCHAR(66) NOT NULL, 
	day BIGINT NOT NULL, 
	PRIMARY KEY (digest)
);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
