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
INSERT INTO "audit_details" VALUES('0x30bb88c8822e3da9f48ce1c12e5c82c1f8fb2cb015b0376e2d26107b5f7fc20b','{"digest": "0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b", "file": "a file", "revoke_others": true, "register": true, "dataset": "stays"}');
INSERT INTO "audit_details" VALUES('0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','{"dataset": "stays", "revoked": [], "extended": []}');
INSERT INTO "audit_details" VALUES('0xb682fdf68d7d146680e70a70dbfe4ae7e87b0fb42d018a9c48ed36bb3c33ed8c','{"name": "stays", "disclosure_digest": "0x0fbd262b866110c4d3f83ecb053e076ce199ba4ed16c6fe908c0620ab1782161"}');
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
INSERT INTO "audit_log" VALUES(1,1799508585,'uid 0','host','submit records for task 0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b',NULL,NULL,NULL,'started',NULL,'9601d26ed6fe453aa771b4460d48b6e3','0x30bb88c8822e3da9f48ce1c12e5c82c1f8fb2cb015b0376e2d26107b5f7fc20b','0x0000000000000000000000000000000000000000000000000000000000000000','0x0d4f0daa66f4fccbccc9e72429cd98acbb9bd474bca7138574c0750bdbbe72d6');
INSERT INTO "audit_log" VALUES(2,1799508585,'uid 0','host','submit records for task 0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b',NULL,NULL,NULL,'done',NULL,'da66557690de427993836dd093ce8a67','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x0d4f0daa66f4fccbccc9e72429cd98acbb9bd474bca7138574c0750bdbbe72d6','0xca42df1c80f855a8cb8b18e77e43235622afea9c6c1772feb5edeebe03404f04');
INSERT INTO "audit_log" VALUES(3,1799508587,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'0e83a625659245219c4bc00ad87f3d57','0xb682fdf68d7d146680e70a70dbfe4ae7e87b0fb42d018a9c48ed36bb3c33ed8c','0xca42df1c80f855a8cb8b18e77e43235622afea9c6c1772feb5edeebe03404f04','0xda9bedb00ff07f693ef1c9a6358266a583027575d66691ef174e6d834da3117f');
INSERT INTO "audit_log" VALUES(4,1799508587,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'46243c3842bd40069baf6ba8f1e9cc8d',NULL,'0xda9bedb00ff07f693ef1c9a6358266a583027575d66691ef174e6d834da3117f','0x2a7e8a0c8d075925c692697ee52bc9e7be3a3fb7582e6f4727a506a5f4848055');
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
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
