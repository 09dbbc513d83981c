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
INSERT INTO "alembic_version" VALUES('0118');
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
INSERT INTO "api_tokens" VALUES(1799579832,'the hub',NULL,1,'b754c94e8a1eba62cc77b7d1fd43c5284a51ea039909a5717b985b279ba61ea7','first admin','admin',NULL,NULL,1807355832,'[]');
INSERT INTO "api_tokens" VALUES(1799579832,'the hub',NULL,2,'b7874f5ecdc91d295f48cd7c5bfaf64dc818126bc55bd71b14a910758e3e7f8a','first auditor','auditor',NULL,NULL,1807355832,'[]');
INSERT INTO "api_tokens" VALUES(1799579832,'the hub',NULL,3,'0d6186a486bc056f85712a513d2c475e64d48fa631e12832763ead92ec8e4523','coordinator','coordinator',NULL,NULL,1807355832,'[]');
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
INSERT INTO "audit_log" VALUES(1,1799579832,'uid 0','host','migrate',NULL,NULL,NULL,'done',NULL,'0fd01f48c2ea41459e2bc7f1cc8fab57',NULL,'0x0000000000000000000000000000000000000000000000000000000000000000','0xaaf2339c61917f3ac80c514a7d250ea0d7b4b8023e5640ce4c35ba28f054df5f');
INSERT INTO "audit_log" VALUES(2,1799579832,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'eade12951bff4900ba7eb9f2341d6e17',NULL,'0xaaf2339c61917f3ac80c514a7d250ea0d7b4b8023e5640ce4c35ba28f054df5f','0xb5decef199629e117b4f5bfcb6404e512b8e0560441aead63063562ee362d821');
INSERT INTO "audit_log" VALUES(3,1799579832,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'6fabd25361f745dfb12777a418301f28',NULL,'0xb5decef199629e117b4f5bfcb6404e512b8e0560441aead63063562ee362d821','0xc5d71f4ac7297cb7055fbc4ed6a3da50254f965ae2684d5b69e5c4073f5d2850');
INSERT INTO "audit_log" VALUES(4,1799579832,'uid 0','host','renew_coordinator',NULL,NULL,NULL,'done',NULL,'aed7517f67724becb7b8b6cbddd49bd0',NULL,'0xc5d71f4ac7297cb7055fbc4ed6a3da50254f965ae2684d5b69e5c4073f5d2850','0x85ef8a9d8756c8fb9720a0c6ac3a02aecd248f139d881d9b76e318c2f0a158ac');
INSERT INTO "audit_log" VALUES(5,1799579833,'uid 0','host','deploy_contracts',NULL,NULL,NULL,'done',NULL,'56c19b5ace3e42958ddc2d762fa39193',NULL,'0x85ef8a9d8756c8fb9720a0c6ac3a02aecd248f139d881d9b76e318c2f0a158ac','0x8bca2296a97c65ac030344268e54949fe690044a5de889c887dbf604e2d2b017');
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
INSERT INTO "chain_blocks" VALUES(1,'0x04259961868d37d754e1fa2f6d2d3e5b1967e29349ee0f7e22f60dcee339a528');
INSERT INTO "chain_blocks" VALUES(2,'0x0430e3855c21a16f1919b212780c8f7a40032689f19472335dbe1dc610e278ef');
INSERT INTO "chain_blocks" VALUES(3,'0x167e07a6279cc0055035fa9e295fe549a5f8344ce5b2dae7f60fbd8ce33035aa');
INSERT INTO "chain_blocks" VALUES(4,'0x1afefa60f4e0082b274228498af95f1b329227e330257b651e73f9035a1d0eb7');
INSERT INTO "chain_blocks" VALUES(5,'0x9b6d3f50ea9e7a1ff5d8ca64012b7d349e731d54b2adaa4f4aba2bd99a9f0f4e');
INSERT INTO "chain_blocks" VALUES(6,'0x47cc6a7270988d057eb31e8e7e29dc9f4445e6c45eb51f3bb1dbca2ab901fdc9');
INSERT INTO "chain_blocks" VALUES(7,'0x721fce8d262c9b6dd54d1bc4c99b239f4103c4819290c70cbd1598f08b30b2ab');
INSERT INTO "chain_blocks" VALUES(8,'0x28300ef30b95339628c179e74e08d1ea7295e0c377eb7d0bea350c86168ef708');
CREATE TABLE chain_cursor (
	id BIGINT NOT NULL, 
	number BIGINT NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	parent_hash VARCHAR(66) NOT NULL, 
	timestamp_unix_s BIGINT NOT NULL, 
	final_number BIGINT NOT NULL, 
	PRIMARY KEY (id)
);
INSERT INTO "chain_cursor" VALUES(1,8,'0x28300ef30b95339628c179e74e08d1ea7295e0c377eb7d0bea350c86168ef708','0x721fce8d262c9b6dd54d1bc4c99b239f4103c4819290c70cbd1598f08b30b2ab',1799579833,8);
CREATE TABLE chain_documents (
	kind VARCHAR(20) NOT NULL, 
	"key" VARCHAR(100) NOT NULL, 
	block BIGINT NOT NULL, 
	replaced_block BIGINT, 
	body TEXT NOT NULL, 
	PRIMARY KEY (kind, "key", block)
);
INSERT INTO "chain_documents" VALUES('council','',1,2,'{"changed_block":1,"members":["0x3c4Aa6dE5170410bB467984f24e71172D0795649","0x5a196adBdA82cf97297147009B1e3C968b383126","0xf3e8BB33Abf5deFDF4E28dd2637223b09Ab8Ad01"],"threshold":2,"helper":null,"pay_weights_percent":{}}');
INSERT INTO "chain_documents" VALUES('council','',2,NULL,'{"changed_block":2,"members":["0x3c4Aa6dE5170410bB467984f24e71172D0795649","0x5a196adBdA82cf97297147009B1e3C968b383126","0xf3e8BB33Abf5deFDF4E28dd2637223b09Ab8Ad01"],"threshold":2,"helper":"0xB1e68D75154AEe58Ec1b0886745Cc9A5EfBb5cA3","pay_weights_percent":{}}');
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
	unnamed_sites BIGINT DEFAULT '0' NOT NULL, 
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
CREATE TABLE event_stream (
	id INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, 
	created_unix_s BIGINT NOT NULL, 
	kind VARCHAR(40) NOT NULL, 
	task BIGINT, 
	round BIGINT, 
	node VARCHAR(42), 
	facts JSON NOT NULL
);
INSERT INTO "event_stream" VALUES(1,1799579834,'council.changed',NULL,NULL,NULL,'{"threshold": 2}');
INSERT INTO "event_stream" VALUES(2,1799579834,'council.helper_named',NULL,NULL,NULL,'{"helper": "0xB1e68D75154AEe58Ec1b0886745Cc9A5EfBb5cA3"}');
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
CREATE TABLE quality_alerts (
	task BIGINT NOT NULL, 
	round BIGINT NOT NULL, 
	alert JSON NOT NULL, 
	is_dismissed BOOLEAN NOT NULL, 
	PRIMARY KEY (task, round)
);
CREATE TABLE round_aggregates (
	"key" VARCHAR(100) NOT NULL, 
	inputs_digest VARCHAR(66) NOT NULL, 
	digest VARCHAR(66) NOT NULL, 
	is_announced BOOLEAN NOT NULL, 
	voter_metric JSON, 
	PRIMARY KEY ("key")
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
	probes_digest VARCHAR(66), 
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
CREATE TABLE task_starts (
	task BIGINT NOT NULL, 
	PRIMARY KEY (task)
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
CREATE TABLE work_evidence (
	task BIGINT NOT NULL, 
	agreements JSON NOT NULL, 
	summary JSON NOT NULL, 
	PRIMARY KEY (task)
);
CREATE TABLE worker_lease (
	id BIGINT NOT NULL, 
	holder VARCHAR(100) NOT NULL, 
	fence BIGINT NOT NULL, 
	expires_unix_s BIGINT NOT NULL, 
	PRIMARY KEY (id)
);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_grants_token ON grants (token);
CREATE UNIQUE INDEX ix_chain_documents_current ON chain_documents (kind, "key") WHERE replaced_block IS NULL;
CREATE INDEX ix_chain_documents_replaced ON chain_documents (replaced_block) WHERE replaced_block IS NOT NULL;
CREATE INDEX ix_chain_documents_block ON chain_documents (block);
CREATE INDEX ix_chain_labels_key ON chain_labels (label, "key");
CREATE INDEX ix_chain_labels_block ON chain_labels (block);
CREATE INDEX ix_outbox_not_final ON outbox (is_final, block_number);
CREATE INDEX ix_outbox_block_number ON outbox (block_number);
CREATE INDEX ix_outbox_node ON outbox (node, changed_unix_s);
CREATE INDEX ix_outbox_status ON outbox (status);
CREATE INDEX ix_outbox_round ON outbox (task, round);
CREATE INDEX ix_transactions_slot ON transactions (sender, nonce);
CREATE INDEX ix_event_stream_round ON event_stream (task, round);
CREATE INDEX ix_enrolments_node ON enrolments (node);
CREATE INDEX ix_withdrawals_node ON withdrawals (node);
CREATE INDEX ix_idempotency_keys_claimed_unix_s ON idempotency_keys (claimed_unix_s);
CREATE INDEX ix_idempotency_keys_account ON idempotency_keys (account);
CREATE INDEX ix_flower_runs_round ON flower_runs (task, round);
CREATE INDEX ix_sessions_token ON sessions (token);
CREATE INDEX ix_sessions_user ON sessions (user);
CREATE INDEX ix_passkeys_user ON passkeys (user);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('api_tokens',3);
INSERT INTO "sqlite_sequence" VALUES('event_stream',2);
COMMIT;
PRAGMA user_version = 0;
