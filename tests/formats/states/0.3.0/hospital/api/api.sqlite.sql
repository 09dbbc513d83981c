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
INSERT INTO "audit_log" VALUES(1,1799074839,'uid 0','host','submit records for task 0x5a24778dd5b6c4a2081f5e3c06f82f5437bc016aff6b61bf85f1224ade3d80c4',NULL,NULL,NULL,'started',NULL,'06363f0cba954633ace908e03cf4a6a4','0x84bdeb5ac8a7352268429e2ac0bdc9f89cd183345516a4f9a4ae503647b923b5','0x0000000000000000000000000000000000000000000000000000000000000000','0x5e4b22b91effa4210d369837454ed8052ce6985fc92f65ccb4a37c0eec99199d');
INSERT INTO "audit_log" VALUES(2,1799074839,'uid 0','host','submit records for task 0x5a24778dd5b6c4a2081f5e3c06f82f5437bc016aff6b61bf85f1224ade3d80c4',NULL,NULL,NULL,'done',NULL,'4779a34cecf4429896b9a4b4b485e662','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x5e4b22b91effa4210d369837454ed8052ce6985fc92f65ccb4a37c0eec99199d','0x0a19c8963a7918230ef840fee0d461448219cb115c9e0b8e713a378319a236b7');
INSERT INTO "audit_log" VALUES(3,1799074840,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'062db1014a0644c8a2251e0c09f6864a','0xff22ad0343e406b0cc72e272c75ddb207ad1363eb4691521784c3498989104eb','0x0a19c8963a7918230ef840fee0d461448219cb115c9e0b8e713a378319a236b7','0xac833be46e94b23d19b6414f1a25237ffa3d7e094d5ad994479c09c4825bc572');
INSERT INTO "audit_log" VALUES(4,1799074840,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'b846b89d942d4ffaafeefb5d8bd67278',NULL,'0xac833be46e94b23d19b6414f1a25237ffa3d7e094d5ad994479c09c4825bc572','0xb0c9a53c8d5f4fc0fc94307aa799cd0b41896ce13def1bd98066568bef23bd5b');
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
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
