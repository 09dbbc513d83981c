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
INSERT INTO "audit_details" VALUES('0xd8905e5da0a89d7e658bd8cbf5eed2433a85db763efaec87c592a3a95dfd6f44','{"digest": "0xf2ef0e7a173d0ab45950df531c9928f14c69f31de671eb7e3625d989f86e92fb", "file": "a file", "revoke_others": true, "register": true, "dataset": "stays"}');
INSERT INTO "audit_details" VALUES('0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','{"dataset": "stays", "revoked": [], "extended": []}');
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
INSERT INTO "audit_log" VALUES(1,1799579865,'uid 0','host','submit records for task 0xf2ef0e7a173d0ab45950df531c9928f14c69f31de671eb7e3625d989f86e92fb',NULL,NULL,NULL,'started',NULL,'b0cc3a93650b47009c235644944a2f49','0xd8905e5da0a89d7e658bd8cbf5eed2433a85db763efaec87c592a3a95dfd6f44','0x0000000000000000000000000000000000000000000000000000000000000000','0xb917d349e66fe3948259e697b1e433cacc873a3d7cafdd860d518404dc7602db');
INSERT INTO "audit_log" VALUES(2,1799579865,'uid 0','host','submit records for task 0xf2ef0e7a173d0ab45950df531c9928f14c69f31de671eb7e3625d989f86e92fb',NULL,NULL,NULL,'done',NULL,'4a13759285914ba8b109874d038e798d','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0xb917d349e66fe3948259e697b1e433cacc873a3d7cafdd860d518404dc7602db','0x6632108ac8d7cff2cfe048f17fb54fd09235ddc2e7e839d04c8c1b6033d0ad60');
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
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
