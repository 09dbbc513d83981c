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
INSERT INTO "audit_log" VALUES(1,1799027887,'uid 0','host','submit records for task 0xecf74956c717cc146a6904d76722d5b0d39d7ab9de0884a4cac7ad5db0b1d9d8',NULL,NULL,NULL,'started',NULL,'ef468a1fbad44d6fa50d9e6d4741e82a','0x1aec5c648c8354bfcbc82ea30644ace9e9f4f3ea90c8ae9b037dabd46ca2bbb7','0x0000000000000000000000000000000000000000000000000000000000000000','0x906af1ea9ec11017999af4f71f0d3931ad1bff1dbfda2e1f60c76ed55d3acc97');
INSERT INTO "audit_log" VALUES(2,1799027887,'uid 0','host','submit records for task 0xecf74956c717cc146a6904d76722d5b0d39d7ab9de0884a4cac7ad5db0b1d9d8',NULL,NULL,NULL,'done',NULL,'51cefef1a859475380bae6783598940e','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x906af1ea9ec11017999af4f71f0d3931ad1bff1dbfda2e1f60c76ed55d3acc97','0xd4deae6fbbfc982e789f719504a5c9958e9e94a2410a3133db5d51e144a3fc45');
INSERT INTO "audit_log" VALUES(3,1799027889,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'b300cfea5bd14c8a83ffa83c8cd467fd','0x142a304f2ade22b31ff18a4b3593b6bdeb324737c77bc966cfe62cab4d35e242','0xd4deae6fbbfc982e789f719504a5c9958e9e94a2410a3133db5d51e144a3fc45','0xf879836dc62bb1a08fef33f4476176bd6c64deba938b6aa4771a8d2d3171fe22');
INSERT INTO "audit_log" VALUES(4,1799027890,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'d4749a511db64e718e06f357561676b5',NULL,'0xf879836dc62bb1a08fef33f4476176bd6c64deba938b6aa4771a8d2d3171fe22','0x0ade8b4523d0455e26a3137a91bc12af55ae6496662a7d1989d19e8e44fd6302');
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
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
