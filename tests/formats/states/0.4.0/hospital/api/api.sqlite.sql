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
INSERT INTO "audit_log" VALUES(1,1799480658,'uid 0','host','submit records for task 0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b',NULL,NULL,NULL,'started',NULL,'6f434f5f8d1b45fbacc505ba73292aef','0xf246a1376948161147538e7b833e29504ca0ec609013ebb280e7e506af915cca','0x0000000000000000000000000000000000000000000000000000000000000000','0x3e174187263461d39800ca40d386a75c397f280bc8beaf641a2ebe32919952df');
INSERT INTO "audit_log" VALUES(2,1799480658,'uid 0','host','submit records for task 0xf036acfe2d896b1f7ca071fb56610deff0860a52c65c125f1a5800ee6741809b',NULL,NULL,NULL,'done',NULL,'92f86a92b92a4cc3804bc34ade4ac015','0xb7c0f458df5f62bb0f34591f888395cede5ef919fdab5d3431fc39c649958874','0x3e174187263461d39800ca40d386a75c397f280bc8beaf641a2ebe32919952df','0xa314c035018f893343436c3fbcf98a7994ce250b99252c429adfcb29fada11f9');
INSERT INTO "audit_log" VALUES(3,1799480660,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'started',NULL,'34fdf13083894ec39c8d42e8a17d39a9','0x330c886b770e2e76f19e6ec09c58b2f5eea2ab2b4750b377077172b9cfd1f744','0xa314c035018f893343436c3fbcf98a7994ce250b99252c429adfcb29fada11f9','0x09041fb8bba7e860106794f49bb4050c8b3060122bb997bf09b4d852c117eafb');
INSERT INTO "audit_log" VALUES(4,1799480660,'uid 0','host','waive differential privacy for data set stays',NULL,NULL,NULL,'done',NULL,'e8dbff0b27e542569c89f4488f82dc3e',NULL,'0x09041fb8bba7e860106794f49bb4050c8b3060122bb997bf09b4d852c117eafb','0x967d406dc6d561d0629c2f7d232567c2fa061be768a711dcbafffa51f6f80a91');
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
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
DELETE FROM "sqlite_sequence";
COMMIT;
PRAGMA user_version = 0;
