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
INSERT INTO "audit_details" VALUES('0xf246a1376948161147538e7b833e29504ca0ec609013ebb280e7e506af915cca','{"digest": "0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b", "file": "a file", "register": true, "dataset": "stays", "revoke_others": true}');
INSERT INTO "audit_details" VALUES('0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','{"dataset": "stays", "revoked": [], "extended": []}');
INSERT INTO "audit_details" VALUES('0x330c886b770e2e76f19e6ec09c58b2f5eea2ab2b4750b377077172b9cfd1f744','{"name": "stays", "disclosure_digest": "0xb979bfe3172b79c8a91179825481a7d9e74d4352cd1af1d194d1d169904e1dc0"}');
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
INSERT INTO "audit_log" VALUES(1,1799492056,'uid 0','host','submit records for task 0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b',NULL,NULL,NULL,'started',NULL,'375abb0ebf904804884176ff5c22ac79','0xf246a1376948161147538e7b833e29504ca0ec609013ebb280e7e506af915cca','0x0000000000000000000000000000000000000000000000000000000000000000','0xa69172180a790cc8139ca707d8d80bfa03213c491b7bbc7e5ed371dcc54498cf');
INSERT INTO "audit_log" VALUES(2,1799492056,'uid 0','host','submit records for task 0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b',NULL,NULL,NULL,'done',NULL,'23e23c0ad8e54e63946f907ac8f337ee','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0xa69172180a790cc8139ca707d8d80bfa03213c491b7bbc7e5ed371dcc54498cf','0x8a26e0d4eb64a11964f92118dfb32cd7ea5df4665464bf1662afbe48783865ef');
INSERT INTO "audit_log" VALUES(3,1799492057,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'6b4c749b5cdd4e4487b403b16e401112','0x330c886b770e2e76f19e6ec09c58b2f5eea2ab2b4750b377077172b9cfd1f744','0x8a26e0d4eb64a11964f92118dfb32cd7ea5df4665464bf1662afbe48783865ef','0x9ab9d0466fe0d3846dcc903ee3ac5cc404f76dba5370b7c0315a94c6096ed99b');
INSERT INTO "audit_log" VALUES(4,1799492057,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'0b9df43c4d524b469f98228cdc4fc274',NULL,'0x9ab9d0466fe0d3846dcc903ee3ac5cc404f76dba5370b7c0315a94c6096ed99b','0x9ce86d3b2855277931b8b92a35ae3c0a35684400691db83df91c0e92b7705772');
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
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
