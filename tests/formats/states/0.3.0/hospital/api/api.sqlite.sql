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
INSERT INTO "audit_details" VALUES('0x1aec5c648c8354bfcbc82ea30644ace9e9f4f3ea90c8ae9b037dabd46ca2bbb7','{"digest": "0xecf74956c717cc146a6904d76722d5b0d39d7ab9de0884a4cac7ad5db0b1d9d8", "file": "a file", "register": true, "dataset": "stays", "revoke_others": true}');
INSERT INTO "audit_details" VALUES('0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','{"dataset": "stays", "revoked": [], "extended": []}');
INSERT INTO "audit_details" VALUES('0x142a304f2ade22b31ff18a4b3593b6bdeb324737c77bc966cfe62cab4d35e242','{"name": "stays", "disclosure_digest": "0x2eb1879166218669e491b7f7680ac9372f53d156d23788099c912e2249dcdfcf"}');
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
INSERT INTO "audit_log" VALUES(1,1798990742,'uid 0','host','submit records for task 0xecf74956c717cc146a6904d76722d5b0d39d7ab9de0884a4cac7ad5db0b1d9d8',NULL,NULL,NULL,'started',NULL,'e67810de2177434590faa5b41585434a','0x1aec5c648c8354bfcbc82ea30644ace9e9f4f3ea90c8ae9b037dabd46ca2bbb7','0x0000000000000000000000000000000000000000000000000000000000000000','0x17e7d8c798e9f96dfa7c28a523e1642fa9b22ab37def0aa0c5bf710798f801dd');
INSERT INTO "audit_log" VALUES(2,1798990742,'uid 0','host','submit records for task 0xecf74956c717cc146a6904d76722d5b0d39d7ab9de0884a4cac7ad5db0b1d9d8',NULL,NULL,NULL,'done',NULL,'8af33e40ed7c4d1da7c51a16452e1aba','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x17e7d8c798e9f96dfa7c28a523e1642fa9b22ab37def0aa0c5bf710798f801dd','0x001ddd8671b86c0e62f536931a7f361d9c3cc81bc02523c1d96dacc99e52de4c');
INSERT INTO "audit_log" VALUES(3,1798990745,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'3db05b9890a24aa19e4e4cb5c14c9293','0x142a304f2ade22b31ff18a4b3593b6bdeb324737c77bc966cfe62cab4d35e242','0x001ddd8671b86c0e62f536931a7f361d9c3cc81bc02523c1d96dacc99e52de4c','0x1d684699b3d75dee99fc9d67759b91cd1c36450f41086db0af3c5c034376e23b');
INSERT INTO "audit_log" VALUES(4,1798990745,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'08d3024cd5aa4c5ea195b2d3623e4acf',NULL,'0x1d684699b3d75dee99fc9d67759b91cd1c36450f41086db0af3c5c034376e23b','0x2194897255ae3a307f46bb8e461e9948c101de0e3ada08d94dadf2733f2adf6b');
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
