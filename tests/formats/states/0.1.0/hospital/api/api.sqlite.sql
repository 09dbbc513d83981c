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
INSERT INTO "audit_log" VALUES(1,1798772927,'uid 0','host','register data set stays for task 0x3dbee4c41b6ba3cb7fbb477d76af6ef178392c122671d6c15f4095b400f3f938',NULL,NULL,NULL,'done',NULL,'c4eb16a6d0ac416ca4d26ad9f9d3b664',NULL,'0x0000000000000000000000000000000000000000000000000000000000000000','0x45675c94c43741f1b7bbcdf17f6f4c6674dc422b95e4c08f4cf215dcfc8b2f20');
INSERT INTO "audit_log" VALUES(2,1798772931,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'70f90bd1609748bfaec5b108c30dff10',NULL,'0x45675c94c43741f1b7bbcdf17f6f4c6674dc422b95e4c08f4cf215dcfc8b2f20','0x1e2e6b41e11ed704f36499ad94bbb97be8bbaea0a45f54977163fddb45abba2a');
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
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
