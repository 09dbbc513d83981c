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
INSERT INTO "audit_details" VALUES('0xe0b9180704245202f887cf152caee4e2b1487a16885bd37491f43c1cc34c2b23','{"digest": "0x0de9a96c76c99ea98e07775aa81b76b1e027865f9c45d25dcb051ad14854d729", "file": "a file", "register": true, "dataset": "stays", "revoke_others": true}');
INSERT INTO "audit_details" VALUES('0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','{"dataset": "stays", "revoked": [], "extended": []}');
INSERT INTO "audit_details" VALUES('0xde76fab4a0867c368b0d4dbd1e00e42b2028a993b1f7edbd29e12b7487dbd0ab','{"name": "stays", "disclosure_digest": "0x8ee4bf40670607c18d6fac25c900598f847a84c89a183db696b7165920cc2663"}');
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
INSERT INTO "audit_log" VALUES(1,1799392402,'uid 0','host','submit records for task 0x0de9a96c76c99ea98e07775aa81b76b1e027865f9c45d25dcb051ad14854d729',NULL,NULL,NULL,'started',NULL,'31c32f5ed20b40f698f685223078661c','0xe0b9180704245202f887cf152caee4e2b1487a16885bd37491f43c1cc34c2b23','0x0000000000000000000000000000000000000000000000000000000000000000','0x710c637ab74c3dd0fe8de5265d0451a1d7ce612acb074a246c5c8c8f1f168517');
INSERT INTO "audit_log" VALUES(2,1799392402,'uid 0','host','submit records for task 0x0de9a96c76c99ea98e07775aa81b76b1e027865f9c45d25dcb051ad14854d729',NULL,NULL,NULL,'done',NULL,'cb083a1813c7479380656c420b26bcab','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x710c637ab74c3dd0fe8de5265d0451a1d7ce612acb074a246c5c8c8f1f168517','0x8d7d8b2c56dfbe7243010bfbb1be94148a70e2d2f38d5129d6e4424ab01db517');
INSERT INTO "audit_log" VALUES(3,1799392403,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'4ea91ca3253d46da954b9ace17d386d9','0xde76fab4a0867c368b0d4dbd1e00e42b2028a993b1f7edbd29e12b7487dbd0ab','0x8d7d8b2c56dfbe7243010bfbb1be94148a70e2d2f38d5129d6e4424ab01db517','0x819bd5752035529d9d1bd8b91b6455e29357269956e9d8c3e289cf9c0a7a141b');
INSERT INTO "audit_log" VALUES(4,1799392403,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'d994e42817ff4759a2b6da2c57b6ad54',NULL,'0x819bd5752035529d9d1bd8b91b6455e29357269956e9d8c3e289cf9c0a7a141b','0x58e608b97714d621585f1c16a4fd6291b1630f711def7471c778093d01cbeae6');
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
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
