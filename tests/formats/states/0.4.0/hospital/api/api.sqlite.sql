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
INSERT INTO "audit_details" VALUES('0x564fcc241b9e32e2dd542f513edc785406301a58677f2734d8275515b541761a','{"digest": "0x775ef1324d79b8bcd3b785782237b65f7f756daf4a071b81b4f467a7892c579c", "file": "a file", "register": true, "dataset": "stays", "revoke_others": true}');
INSERT INTO "audit_details" VALUES('0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','{"dataset": "stays", "revoked": [], "extended": []}');
INSERT INTO "audit_details" VALUES('0x57590801df50182864f18b345a00286c6c268c2770d02fca89b4828dddacc408','{"name": "stays", "disclosure_digest": "0x1484f1d28fbaead503016c8d56dfd17792062d841c2071786ca6e7e7eee72e9a"}');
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
INSERT INTO "audit_log" VALUES(1,1799474163,'uid 0','host','submit records for task 0x775ef1324d79b8bcd3b785782237b65f7f756daf4a071b81b4f467a7892c579c',NULL,NULL,NULL,'started',NULL,'1def39d91de94ba0847c95ceec126230','0x564fcc241b9e32e2dd542f513edc785406301a58677f2734d8275515b541761a','0x0000000000000000000000000000000000000000000000000000000000000000','0x8278930630080787ef2f97bdba06eb6441a7f7ebbf0471127e22f4741803c1dd');
INSERT INTO "audit_log" VALUES(2,1799474163,'uid 0','host','submit records for task 0x775ef1324d79b8bcd3b785782237b65f7f756daf4a071b81b4f467a7892c579c',NULL,NULL,NULL,'done',NULL,'127488f577534561b00c33ef0ccecca1','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x8278930630080787ef2f97bdba06eb6441a7f7ebbf0471127e22f4741803c1dd','0x3df40335698e500295589ecbbffc245f55ce922611f9586d25464f2918f1fbaf');
INSERT INTO "audit_log" VALUES(3,1799474164,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'5fe3fafc48624364ad5202f5d98a1e50','0x57590801df50182864f18b345a00286c6c268c2770d02fca89b4828dddacc408','0x3df40335698e500295589ecbbffc245f55ce922611f9586d25464f2918f1fbaf','0x4febaab0c016134c3ea5f2dd14d8729b9546c94c8ec6763e2b00d5fe07a7f619');
INSERT INTO "audit_log" VALUES(4,1799474164,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'f5b314c5f54444f2ae76fc5994c996ad',NULL,'0x4febaab0c016134c3ea5f2dd14d8729b9546c94c8ec6763e2b00d5fe07a7f619','0x6a5e9c61ac60a93f2c88e42bfa066e3158665798e203434ed77945c346f661c3');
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
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
