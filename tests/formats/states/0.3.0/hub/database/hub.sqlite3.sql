BEGIN TRANSACTION;
CREATE TABLE absence_notes (
	task BIGINT NOT NULL, 
	round BIGINT NOT NULL, 
	phase BIGINT NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	reason VARCHAR(40) NOT NULL, 
	since_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (task, round, phase, node)
);
CREATE TABLE alembic_version (
	version_num VARCHAR(32) NOT NULL, 
	CONSTRAINT alembic_version_pkc PRIMARY KEY (version_num)
);
INSERT INTO "alembic_version" VALUES('0113');
CREATE TABLE alerts (
	subject TEXT NOT NULL, 
	message TEXT NOT NULL, 
	PRIMARY KEY (subject)
);
CREATE TABLE api_tokens (
	created_unix_s BIGINT NOT NULL, 
	issued_by VARCHAR(100) NOT NULL, 
	signer VARCHAR(42), 
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	secret_hash VARCHAR(64) NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	role VARCHAR(20) NOT NULL, 
	node VARCHAR(42), 
	operations JSON, 
	expires_unix_s BIGINT NOT NULL, 
	issuers JSON NOT NULL, 
	UNIQUE (secret_hash)
);
INSERT INTO "api_tokens" VALUES(1798945252,'the hub',NULL,1,'545b23f390028f175e99a9405a81edad616e97c4ee7cd5a280fedbe694ae7e0b','first admin','admin',NULL,NULL,1806721252,'[]');
INSERT INTO "api_tokens" VALUES(1798945252,'the hub',NULL,2,'55976f9a2d2df8e327f59aa1d61ec9ab9f83a31639491c8d4ebfc85fa524429f','first auditor','auditor',NULL,NULL,1806721252,'[]');
INSERT INTO "api_tokens" VALUES(1798945252,'the hub',NULL,3,'cd649cf3e7a0264d30db15b81b26386d249af7ff6b08d81ecb1c2759636751bd','coordinator','coordinator',NULL,NULL,1806721252,'[]');
CREATE TABLE audit_check (
	begun_unix_s BIGINT NOT NULL, 
	checked_rows BIGINT NOT NULL, 
	is_check_complete BOOLEAN NOT NULL, 
	lost_rows BIGINT NOT NULL, 
	checked_unix_s BIGINT, 
	fault VARCHAR(10), 
	fault_row BIGINT, 
	known_row BIGINT NOT NULL, 
	known_hash VARCHAR(66), 
	PRIMARY KEY (begun_unix_s)
);
CREATE TABLE audit_epochs (
	first_row BIGINT NOT NULL, 
	last_row BIGINT NOT NULL, 
	root VARCHAR(66) NOT NULL, 
	closed_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (first_row)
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
INSERT INTO "audit_log" VALUES(1,1798945251,'uid 0','host','migrate',NULL,NULL,NULL,'done',NULL,'05fdc49fba6e42a987cd9f0820644050',NULL,'0x0000000000000000000000000000000000000000000000000000000000000000','0xd72d31bca0747c24d0f9901fd80fa8f4ed1af41a7e6bd192f9d633461a7db5b3');
INSERT INTO "audit_log" VALUES(2,1798945252,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'de550430f0b24dee9ac8bef4c1f9456e',NULL,'0xd72d31bca0747c24d0f9901fd80fa8f4ed1af41a7e6bd192f9d633461a7db5b3','0x33a829be0afcb9c31bc1cfeeaacdabaa3e7658dcb066beab7136025d08756711');
INSERT INTO "audit_log" VALUES(3,1798945252,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'27376e7312064763960948827f467838',NULL,'0x33a829be0afcb9c31bc1cfeeaacdabaa3e7658dcb066beab7136025d08756711','0xb2e4792cb4dee43e1fd4b6e836e30770a175aaa689ced99647be66b8e443168a');
INSERT INTO "audit_log" VALUES(4,1798945252,'uid 0','host','renew_coordinator',NULL,NULL,NULL,'done',NULL,'850a5080dde7488795ce82e262daa1ff',NULL,'0xb2e4792cb4dee43e1fd4b6e836e30770a175aaa689ced99647be66b8e443168a','0xdcf535d2a265d62d11cce5abc474288ba25f09f6f4593eaf0d484e89b568d2da');
INSERT INTO "audit_log" VALUES(5,1798945253,'uid 0','host','deploy_contracts',NULL,NULL,NULL,'done',NULL,'00e38728a681418a9d7eeab7e5ee5652',NULL,'0xdcf535d2a265d62d11cce5abc474288ba25f09f6f4593eaf0d484e89b568d2da','0xb215b787c50aec485627b24e17ccef6f5792049986b1b6abe1062518d830ee9d');
CREATE TABLE audit_refusals (
	kind VARCHAR(64) NOT NULL, 
	principal VARCHAR(200) NOT NULL, 
	entry JSON NOT NULL, 
	more BIGINT NOT NULL, 
	since_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (kind)
);
CREATE TABLE chain_blocks (
	number BIGINT NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	PRIMARY KEY (number)
);
INSERT INTO "chain_blocks" VALUES(1,'0x95c3246d965477824aef7568140e115a7f7ada24a6f65e2439a1be6ff4508a08');
INSERT INTO "chain_blocks" VALUES(2,'0xd9c9bd0f74d4576c1bde428672fd7ffcabc6a86370a41cb94ddb8a3e2087bd0e');
INSERT INTO "chain_blocks" VALUES(3,'0xf73c925d38fc0e44a58dcde693b0f55796dc958bc5c2f8a34953ab783f9a7749');
INSERT INTO "chain_blocks" VALUES(4,'0x1fa7efd1dba9f40e3abdbf707dd877ca2103b49c78e63b70d66128322713ff60');
INSERT INTO "chain_blocks" VALUES(5,'0x204bdc76eefa943ac09a7b6b12ade893aa46fbcbcef1a2230d28d2eaccc5c866');
INSERT INTO "chain_blocks" VALUES(6,'0x69fa822b5091202584cc9a35ee03eed89df3077284652903ae034b472db2a8b0');
INSERT INTO "chain_blocks" VALUES(7,'0x1a73131f0d63f47548e681baa31407272f5f1d4b6325249484b1cd53e356e039');
INSERT INTO "chain_blocks" VALUES(8,'0xdd44282d04b82f5217ab8cfea68eb4a9cc3450e2fe44d602c303bc39c219036c');
CREATE TABLE chain_cursor (
	id BIGINT NOT NULL, 
	number BIGINT NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	parent_hash VARCHAR(66) NOT NULL, 
	timestamp_unix_s BIGINT NOT NULL, 
	final_number BIGINT NOT NULL, 
	PRIMARY KEY (id)
);
INSERT INTO "chain_cursor" VALUES(1,8,'0xdd44282d04b82f5217ab8cfea68eb4a9cc3450e2fe44d602c303bc39c219036c','0x1a73131f0d63f47548e681baa31407272f5f1d4b6325249484b1cd53e356e039',1798945253,8);
CREATE TABLE chain_documents (
	kind VARCHAR(20) NOT NULL, 
	"key" VARCHAR(100) NOT NULL, 
	block BIGINT NOT NULL, 
	replaced_block BIGINT, 
	body TEXT NOT NULL, 
	PRIMARY KEY (kind, "key", block)
);
INSERT INTO "chain_documents" VALUES('council','',1,2,'{"changed_block":1,"members":["0x43cdbEb2d20f4F673A77D50D9389C03De5E87f52","0x77b07fa3dC059d2a916446126E4a419F492f8385","0xdec851BcDc344f1167BE583FcCD7AE2F0005b786"],"threshold":2,"helper":null}');
INSERT INTO "chain_documents" VALUES('council','',2,NULL,'{"changed_block":2,"members":["0x43cdbEb2d20f4F673A77D50D9389C03De5E87f52","0x77b07fa3dC059d2a916446126E4a419F492f8385","0xdec851BcDc344f1167BE583FcCD7AE2F0005b786"],"threshold":2,"helper":"0xf39f5F295D002a38cA7bd47Df8F96B8875D32744"}');
CREATE TABLE chain_labels (
	label VARCHAR(20) NOT NULL, 
	value VARCHAR(100) NOT NULL, 
	kind VARCHAR(20) NOT NULL, 
	"key" VARCHAR(100) NOT NULL, 
	block BIGINT NOT NULL, 
	PRIMARY KEY (label, value, kind, "key")
);
CREATE TABLE challenge_key (
	"key" VARCHAR(64) NOT NULL, 
	PRIMARY KEY ("key")
);
CREATE TABLE comments (
	task BIGINT NOT NULL, 
	round BIGINT NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	kind VARCHAR(10) NOT NULL, 
	text VARCHAR(500) NOT NULL, 
	author VARCHAR(100) NOT NULL, 
	created_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (task, round, node, kind)
);
CREATE TABLE contacts (
	node VARCHAR(42) NOT NULL, 
	last_contact_unix_s BIGINT NOT NULL, 
	certificate_expires_unix_s BIGINT, 
	jobs JSON NOT NULL, 
	version VARCHAR(50), 
	PRIMARY KEY (node)
);
CREATE TABLE daily_usage (
	account VARCHAR(250) NOT NULL, 
	day BIGINT NOT NULL, 
	changes BIGINT NOT NULL, 
	stored_bytes BIGINT NOT NULL, 
	PRIMARY KEY (account)
);
CREATE TABLE enrolment_invites (
	id INTEGER NOT NULL, 
	digest VARCHAR(66) NOT NULL, 
	network VARCHAR(100) NOT NULL, 
	group_number BIGINT NOT NULL, 
	created_unix_s BIGINT NOT NULL, 
	expires_unix_s BIGINT NOT NULL, 
	enrolment BIGINT, 
	issuers JSON NOT NULL, 
	PRIMARY KEY (id), 
	UNIQUE (digest), 
	UNIQUE (enrolment), 
	FOREIGN KEY(enrolment) REFERENCES enrolments (id)
);
CREATE TABLE enrolments (
	id INTEGER NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	group_number BIGINT NOT NULL, 
	statement JSON NOT NULL, 
	signature TEXT NOT NULL, 
	status VARCHAR(10) NOT NULL, 
	received_unix_s BIGINT NOT NULL, 
	changed_unix_s BIGINT NOT NULL, 
	reason VARCHAR(500), 
	PRIMARY KEY (id)
);
CREATE TABLE evaluations (
	task BIGINT NOT NULL, 
	round BIGINT NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	digest VARCHAR(66) NOT NULL, 
	records BIGINT NOT NULL, 
	correct BIGINT, 
	loss_nats FLOAT NOT NULL, 
	test_set_digest VARCHAR(66), 
	strata JSON NOT NULL, 
	metrics JSON DEFAULT '[]' NOT NULL, 
	PRIMARY KEY (task, round, name)
);
CREATE TABLE event_stream (
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	created_unix_s BIGINT NOT NULL, 
	kind VARCHAR(40) NOT NULL, 
	task BIGINT, 
	round BIGINT, 
	node VARCHAR(42), 
	facts JSON NOT NULL
);
INSERT INTO "event_stream" VALUES(1,1798945254,'council.changed',NULL,NULL,NULL,'{"threshold": 2}');
INSERT INTO "event_stream" VALUES(2,1798945254,'council.helper_named',NULL,NULL,NULL,'{"helper": "0xf39f5F295D002a38cA7bd47Df8F96B8875D32744"}');
CREATE TABLE flower_runs (
	id INTEGER NOT NULL, 
	task BIGINT NOT NULL, 
	round BIGINT NOT NULL, 
	run_id VARCHAR(40), 
	status VARCHAR(12) NOT NULL, 
	changed_unix_s BIGINT NOT NULL, 
	error VARCHAR(500), 
	PRIMARY KEY (id)
);
CREATE TABLE governance_actions (
	id INTEGER NOT NULL, 
	digest VARCHAR(66) NOT NULL, 
	topic VARCHAR(200) NOT NULL, 
	file JSON NOT NULL, 
	signatures BIGINT NOT NULL, 
	expiry_unix_s BIGINT NOT NULL, 
	created_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (id), 
	UNIQUE (digest)
);
CREATE TABLE grants (
	task BIGINT NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	round BIGINT NOT NULL, 
	token BIGINT NOT NULL, 
	max_bytes BIGINT NOT NULL, 
	files JSON NOT NULL, 
	PRIMARY KEY (task, node)
);
CREATE TABLE idempotency_keys (
	scope VARCHAR(64) NOT NULL, 
	claim VARCHAR(32) NOT NULL, 
	account VARCHAR(250) NOT NULL, 
	fingerprint VARCHAR(64) NOT NULL, 
	claimed_unix_s BIGINT NOT NULL, 
	status BIGINT, 
	headers JSON NOT NULL, 
	body BLOB, 
	PRIMARY KEY (scope)
);
CREATE TABLE names (
	subject VARCHAR(66) NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	PRIMARY KEY (subject)
);
CREATE TABLE outbox (
	id INTEGER NOT NULL, 
	"key" VARCHAR(200) NOT NULL, 
	kind VARCHAR(20) NOT NULL, 
	task BIGINT, 
	round BIGINT, 
	node VARCHAR(42), 
	payload JSON NOT NULL, 
	status VARCHAR(10) NOT NULL, 
	attempts BIGINT NOT NULL, 
	created_unix_s BIGINT NOT NULL, 
	changed_unix_s BIGINT NOT NULL, 
	sender VARCHAR(42), 
	nonce BIGINT, 
	position BIGINT, 
	transaction_hash VARCHAR(66), 
	gas_used BIGINT NOT NULL, 
	block_number BIGINT, 
	block_hash VARCHAR(66), 
	is_final BOOLEAN NOT NULL, 
	error VARCHAR(500), 
	correlation_id VARCHAR(64), 
	is_charged BOOLEAN NOT NULL, 
	PRIMARY KEY (id), 
	CONSTRAINT uq_outbox_key UNIQUE ("key"), 
	CONSTRAINT uq_outbox_slot UNIQUE (sender, nonce, position)
);
CREATE TABLE passkeys (
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	user INTEGER NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	credential BLOB NOT NULL, 
	public_key BLOB NOT NULL, 
	sign_count BIGINT NOT NULL, 
	created_unix_s BIGINT NOT NULL, 
	used_unix_s BIGINT, 
	issuers JSON NOT NULL, 
	FOREIGN KEY(user) REFERENCES users (id) ON DELETE CASCADE, 
	UNIQUE (credential)
);
CREATE TABLE policies (
	node VARCHAR(42) NOT NULL, 
	version BIGINT NOT NULL, 
	digest VARCHAR(66) NOT NULL, 
	canonical TEXT NOT NULL, 
	reported_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (node, version)
);
CREATE TABLE round_aggregates (
	"key" VARCHAR(100) NOT NULL, 
	inputs_digest VARCHAR(66) NOT NULL, 
	digest VARCHAR(66) NOT NULL, 
	is_announced BOOLEAN NOT NULL, 
	PRIMARY KEY ("key")
);
CREATE TABLE round_traffic (
	task BIGINT NOT NULL, 
	round BIGINT NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	tier VARCHAR(10) NOT NULL, 
	activity VARCHAR(10) NOT NULL, 
	sent_bytes BIGINT NOT NULL, 
	received_bytes BIGINT NOT NULL, 
	PRIMARY KEY (task, round, node, tier, activity)
);
CREATE TABLE rpc_endpoint_health (
	position BIGINT NOT NULL, 
	name VARCHAR(40) NOT NULL, 
	head BIGINT, 
	checked_unix_s BIGINT NOT NULL, 
	fault VARCHAR(300), 
	is_disputed BOOLEAN NOT NULL, 
	PRIMARY KEY (position)
);
CREATE TABLE sent_notices (
	digest VARCHAR(66) NOT NULL, 
	day BIGINT NOT NULL, 
	PRIMARY KEY (digest)
);
CREATE TABLE sessions (
	kind VARCHAR(10) NOT NULL, 
	token INTEGER, 
	opened_unix_s BIGINT NOT NULL, 
	user INTEGER, 
	passkey BIGINT, 
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	secret_hash VARCHAR(64) NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	role VARCHAR(20) NOT NULL, 
	node VARCHAR(42), 
	operations JSON, 
	expires_unix_s BIGINT NOT NULL, 
	issuers JSON NOT NULL, 
	FOREIGN KEY(token) REFERENCES api_tokens (id) ON DELETE CASCADE, 
	FOREIGN KEY(user) REFERENCES users (id) ON DELETE CASCADE, 
	UNIQUE (secret_hash)
);
CREATE TABLE sites (
	node VARCHAR(42) NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	problem VARCHAR(20), 
	since_unix_s BIGINT NOT NULL, 
	certificate_expires_unix_s BIGINT, 
	summary TEXT, 
	summary_unix_s BIGINT, 
	version VARCHAR(50), 
	PRIMARY KEY (node, name)
);
CREATE TABLE spec_metadata (
	spec_digest VARCHAR(66) NOT NULL, 
	purpose TEXT, 
	requested_nodes JSON NOT NULL, 
	source_digest VARCHAR(66), 
	task_template JSON, 
	plugin_digest VARCHAR(66), 
	PRIMARY KEY (spec_digest)
);
CREATE TABLE task_reports (
	spec_digest VARCHAR(66) NOT NULL, 
	task BIGINT NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	decided_unix_s BIGINT NOT NULL, 
	report JSON NOT NULL, 
	PRIMARY KEY (spec_digest, task, node)
);
CREATE TABLE task_waits (
	task BIGINT NOT NULL, 
	party VARCHAR(10) NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	cause VARCHAR(40) NOT NULL, 
	since_unix_s BIGINT NOT NULL, 
	is_announced BOOLEAN NOT NULL, 
	PRIMARY KEY (task, party, node, cause)
);
CREATE TABLE template_statistics (
	spec_digest VARCHAR(66) NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	reported_unix_s BIGINT NOT NULL, 
	statistics JSON NOT NULL, 
	PRIMARY KEY (spec_digest, node)
);
CREATE TABLE transactions (
	id INTEGER NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	sender VARCHAR(42) NOT NULL, 
	nonce BIGINT NOT NULL, 
	raw BLOB NOT NULL, 
	max_wei VARCHAR(78) NOT NULL, 
	tip_wei VARCHAR(78) NOT NULL, 
	signed_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (id), 
	CONSTRAINT uq_transactions_hash UNIQUE (hash)
);
CREATE TABLE users (
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	sign_in_method VARCHAR(10) NOT NULL, 
	subject VARCHAR(255) NOT NULL, 
	name VARCHAR(100) NOT NULL, 
	role VARCHAR(20) NOT NULL, 
	node VARCHAR(42), 
	seen_unix_s BIGINT, 
	CONSTRAINT uq_users UNIQUE (sign_in_method, subject)
);
CREATE TABLE validation_reports (
	task BIGINT NOT NULL, 
	model_digest VARCHAR(66) NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	report_digest VARCHAR(66) NOT NULL, 
	report TEXT NOT NULL, 
	PRIMARY KEY (task, model_digest, node)
);
CREATE TABLE validations (
	task BIGINT NOT NULL, 
	model_digest VARCHAR(66) NOT NULL, 
	report_digests JSON NOT NULL, 
	summary JSON NOT NULL, 
	result TEXT NOT NULL, 
	PRIMARY KEY (task, model_digest)
);
CREATE TABLE webhook_deliveries (
	id INTEGER NOT NULL, 
	subscription BIGINT NOT NULL, 
	event BIGINT NOT NULL, 
	changed_unix_s BIGINT NOT NULL, 
	next_unix_s BIGINT NOT NULL, 
	status VARCHAR(10) NOT NULL, 
	attempts BIGINT NOT NULL, 
	response_status BIGINT, 
	error VARCHAR(300), 
	PRIMARY KEY (id), 
	CONSTRAINT uq_webhook_deliveries_event UNIQUE (subscription, event), 
	FOREIGN KEY(subscription) REFERENCES webhooks (id) ON DELETE CASCADE
);
CREATE TABLE webhooks (
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	url VARCHAR(2000) NOT NULL, 
	kinds JSON NOT NULL, 
	salt BLOB NOT NULL, 
	after_event BIGINT NOT NULL, 
	created_unix_s BIGINT NOT NULL, 
	node VARCHAR(42), 
	signer VARCHAR(42), 
	issuers JSON NOT NULL
);
CREATE TABLE withdrawals (
	id INTEGER NOT NULL, 
	node VARCHAR(42) NOT NULL, 
	task BIGINT NOT NULL, 
	first_round BIGINT NOT NULL, 
	records BIGINT NOT NULL, 
	reported_unix_s BIGINT NOT NULL, 
	remedy VARCHAR(20), 
	next_task BIGINT, 
	reason TEXT, 
	remedied_unix_s BIGINT, 
	PRIMARY KEY (id)
);
CREATE TABLE worker_lease (
	id BIGINT NOT NULL, 
	holder VARCHAR(100) NOT NULL, 
	fence BIGINT NOT NULL, 
	expires_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (id)
);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_grants_token ON grants (token);
CREATE UNIQUE INDEX ix_chain_documents_current ON chain_documents (kind, "key") WHERE replaced_block IS NULL;
CREATE INDEX ix_chain_documents_block ON chain_documents (block);
CREATE INDEX ix_chain_documents_replaced ON chain_documents (replaced_block) WHERE replaced_block IS NOT NULL;
CREATE INDEX ix_chain_labels_key ON chain_labels (label, "key");
CREATE INDEX ix_chain_labels_block ON chain_labels (block);
CREATE INDEX ix_outbox_block_number ON outbox (block_number);
CREATE INDEX ix_outbox_round ON outbox (task, round);
CREATE INDEX ix_outbox_node ON outbox (node, changed_unix_s);
CREATE INDEX ix_outbox_not_final ON outbox (is_final, block_number);
CREATE INDEX ix_outbox_status ON outbox (status);
CREATE INDEX ix_transactions_slot ON transactions (sender, nonce);
CREATE INDEX ix_event_stream_round ON event_stream (task, round);
CREATE INDEX ix_enrolments_node ON enrolments (node);
CREATE INDEX ix_withdrawals_node ON withdrawals (node);
CREATE INDEX ix_evaluations_digest ON evaluations (digest);
CREATE INDEX ix_idempotency_keys_account ON idempotency_keys (account);
CREATE INDEX ix_idempotency_keys_claimed_unix_s ON idempotency_keys (claimed_unix_s);
CREATE INDEX ix_flower_runs_round ON flower_runs (task, round);
CREATE INDEX ix_sessions_token ON sessions (token);
CREATE INDEX ix_sessions_user ON sessions (user);
CREATE INDEX ix_passkeys_user ON passkeys (user);
CREATE INDEX ix_webhook_deliveries_due ON webhook_deliveries (status, next_unix_s);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('api_tokens',3);
INSERT INTO "sqlite_sequence" VALUES('event_stream',2);
COMMIT;
PRAGMA user_version = 0;
