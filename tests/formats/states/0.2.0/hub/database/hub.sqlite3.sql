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
INSERT INTO "api_tokens" VALUES(1798843781,'the hub',NULL,1,'3f120723b1925518e5c482647dc61de275437303ab72e902fe0b034a9bd4b541','first admin','admin',NULL,NULL,1806619781,'[]');
INSERT INTO "api_tokens" VALUES(1798843781,'the hub',NULL,2,'1a617cddd99b2f5f4a0da56ad430181a8de748fd4c9da7177d64f0532b079e77','first auditor','auditor',NULL,NULL,1806619781,'[]');
INSERT INTO "api_tokens" VALUES(1798843781,'the hub',NULL,3,'0465929f4b20a4baaff9ece068c455f041d8014f2afe857284fbc398142c5434','coordinator','coordinator',NULL,NULL,1806619781,'[]');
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
INSERT INTO "audit_log" VALUES(1,1798843781,'uid 0','host','migrate',NULL,NULL,NULL,'done',NULL,'9346cb1942d44fddae5fa04359f92ae1',NULL,'0x0000000000000000000000000000000000000000000000000000000000000000','0xdcf9a15443637ecf138c5fb6a361dfbd8cf0896501daed9e1be013d4b226201a');
INSERT INTO "audit_log" VALUES(2,1798843781,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'3483595c40214a1084ec826afdd4c76a',NULL,'0xdcf9a15443637ecf138c5fb6a361dfbd8cf0896501daed9e1be013d4b226201a','0x80d494cae7ca60dc4cd170d742eb8bc70fc1a09000e299aad9a0a74857a85d8a');
INSERT INTO "audit_log" VALUES(3,1798843781,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'c4a18de198934297be9c62785f3dbb63',NULL,'0x80d494cae7ca60dc4cd170d742eb8bc70fc1a09000e299aad9a0a74857a85d8a','0xe3e6a77e3c4c93dc8997f8a42b1c343670f72f6a83525c2e695aa6137be92a9b');
INSERT INTO "audit_log" VALUES(4,1798843781,'uid 0','host','renew_coordinator',NULL,NULL,NULL,'done',NULL,'0feb3da5dc0d436b986ff7022aabd842',NULL,'0xe3e6a77e3c4c93dc8997f8a42b1c343670f72f6a83525c2e695aa6137be92a9b','0x8db59610525c04dca39282710d3690a736e6e491de26796b573c49df51d1b459');
INSERT INTO "audit_log" VALUES(5,1798843781,'uid 0','host','deploy_contracts',NULL,NULL,NULL,'done',NULL,'b79b4e7cb30941248410ea43a2c13c6e',NULL,'0x8db59610525c04dca39282710d3690a736e6e491de26796b573c49df51d1b459','0x42100a690c28e2dda00cbb61421bad391c12382339e321d10da2b005b0ca2587');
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
INSERT INTO "chain_blocks" VALUES(1,'0xb17e5346553f7aace44abfea812bd8218e190e8186dace94342b851ca32d6bf0');
INSERT INTO "chain_blocks" VALUES(2,'0xef9e8d000120463b15f8a59bb6c9992b6d2b16445ba42d38b6e05f9664038c70');
INSERT INTO "chain_blocks" VALUES(3,'0x3e80da8787f7032e87690a92bce48e7250b827cbfff703c0cf786e54fa857f6a');
INSERT INTO "chain_blocks" VALUES(4,'0x236be18e3c9ad631c6de6c138cb52674cedac9c6c854963587976ab3df38e744');
INSERT INTO "chain_blocks" VALUES(5,'0xe7841bbe95260322ec32509d1658930f36616edfbec96ba869e51d53cb7f6b81');
INSERT INTO "chain_blocks" VALUES(6,'0xec9ad0ee5f4e719bfb14c4061ce6881a571f304a7142635c131c6b520a2a1f1c');
INSERT INTO "chain_blocks" VALUES(7,'0x8b2014843dab834694a8bfa0082e9747d347f3649f45ca1a338ecb82a2b0f8c2');
INSERT INTO "chain_blocks" VALUES(8,'0xc04f20e8d9d7c217edf5e122ef7a428269ca7f03052ce00e60855e5e601cd117');
CREATE TABLE chain_cursor (
	id BIGINT NOT NULL, 
	number BIGINT NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	parent_hash VARCHAR(66) NOT NULL, 
	timestamp_unix_s BIGINT NOT NULL, 
	final_number BIGINT NOT NULL, 
	PRIMARY KEY (id)
);
INSERT INTO "chain_cursor" VALUES(1,8,'0xc04f20e8d9d7c217edf5e122ef7a428269ca7f03052ce00e60855e5e601cd117','0x8b2014843dab834694a8bfa0082e9747d347f3649f45ca1a338ecb82a2b0f8c2',1798843781,8);
CREATE TABLE chain_documents (
	kind VARCHAR(20) NOT NULL, 
	"key" VARCHAR(100) NOT NULL, 
	block BIGINT NOT NULL, 
	replaced_block BIGINT, 
	body TEXT NOT NULL, 
	PRIMARY KEY (kind, "key", block)
);
INSERT INTO "chain_documents" VALUES('council','',1,2,'{"changed_block":1,"members":["0x43cdbEb2d20f4F673A77D50D9389C03De5E87f52","0x77b07fa3dC059d2a916446126E4a419F492f8385","0xdec851BcDc344f1167BE583FcCD7AE2F0005b786"],"threshold":2,"helper":null}');
INSERT INTO "chain_documents" VALUES('council','',2,NULL,'{"changed_block":2,"members":["0x43cdbEb2d20f4F673A77D50D9389C03De5E87f52","0x77b07fa3dC059d2a916446126E4a419F492f8385","0xdec851BcDc344f1167BE583FcCD7AE2F0005b786"],"threshold":2,"helper":"0x14ca4D176Cc5748E705a7039F8F9B06a6d7F6C27"}');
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
INSERT INTO "event_stream" VALUES(1,1798843782,'council.changed',NULL,NULL,NULL,'{"threshold": 2}');
INSERT INTO "event_stream" VALUES(2,1798843782,'council.helper_named',NULL,NULL,NULL,'{"helper": "0x14ca4D176Cc5748E705a7039F8F9B06a6d7F6C27"}');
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
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_grants_token ON grants (token);
CREATE UNIQUE INDEX ix_chain_documents_current ON chain_documents (kind, "key") WHERE replaced_block IS NULL;
CREATE INDEX ix_chain_documents_replaced ON chain_documents (replaced_block) WHERE replaced_block IS NOT NULL;
CREATE INDEX ix_chain_documents_block ON chain_documents (block);
CREATE INDEX ix_chain_labels_key ON chain_labels (label, "key");
CREATE INDEX ix_chain_labels_block ON chain_labels (block);
CREATE INDEX ix_outbox_node ON outbox (node, changed_unix_s);
CREATE INDEX ix_outbox_status ON outbox (status);
CREATE INDEX ix_outbox_block_number ON outbox (block_number);
CREATE INDEX ix_outbox_round ON outbox (task, round);
CREATE INDEX ix_outbox_not_final ON outbox (is_final, block_number);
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
