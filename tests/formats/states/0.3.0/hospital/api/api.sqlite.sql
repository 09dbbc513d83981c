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
INSERT INTO "audit_log" VALUES(1,1799119155,'uid 0','host','submit records for task 0x5a24778dd5b6c4a2081f5e3c06f82f5437bc016aff6b61bf85f1224ade3d80c4',NULL,NULL,NULL,'started',NULL,'8c88ee8f1b0b420e92e2a791520b8160','0x84bdeb5ac8a7352268429e2ac0bdc9f89cd183345516a4f9a4ae503647b923b5','0x0000000000000000000000000000000000000000000000000000000000000000','0x75824e7323cd92659f5633965bd4c98601dd24ef328d859def250afb293387c1');
INSERT INTO "audit_log" VALUES(2,1799119156,'uid 0','host','submit records for task 0x5a24778dd5b6c4a2081f5e3c06f82f5437bc016aff6b61bf85f1224ade3d80c4',NULL,NULL,NULL,'done',NULL,'03fa1abc106c42e6812e6e6b59f48def','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x75824e7323cd92659f5633965bd4c98601dd24ef328d859def250afb293387c1','0x61799f1c63dda2459b9ecc6e3c788fcd6c2e1244ac141702199ee42a1b1b78e2');
INSERT INTO "audit_log" VALUES(3,1799119158,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'751f8b6e28c040e9883c5ad01206b7a3','0xff22ad0343e406b0cc72e272c75ddb207ad1363eb4691521784c3498989104eb','0x61799f1c63dda2459b9ecc6e3c788fcd6c2e1244ac141702199ee42a1b1b78e2','0xa63bbb82f3ac66ca3ec852a26354dc1900ad1aaacd37c6aa4d1c540a72661558');
INSERT INTO "audit_log" VALUES(4,1799119158,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'2665744184c44030aaaeb07ee6659c6e',NULL,'0xa63bbb82f3ac66ca3ec852a26354dc1900ad1aaacd37c6aa4d1c540a72661558','0xde05d5baa714de96d7ff10e94fdd1c939ca5992f19cb06f5ae30335e47bce74e');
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
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
