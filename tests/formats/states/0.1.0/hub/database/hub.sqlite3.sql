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
INSERT INTO "alembic_version" VALUES('0112');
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
INSERT INTO "api_tokens" VALUES(1798771505,'the hub',NULL,1,'518a0a7ce6eb978d84dac685b7590cae1d32880081e4d35f2220ba237c54a6d8','first admin','admin',NULL,NULL,1806547505,'[]');
INSERT INTO "api_tokens" VALUES(1798771505,'the hub',NULL,2,'651454fb89713e072abb281a540bf533860a1b7e935da51eb12389dd1abc34b9','first auditor','auditor',NULL,NULL,1806547505,'[]');
INSERT INTO "api_tokens" VALUES(1798771505,'the hub',NULL,3,'f5f67b9dc853628ad77122acd9bf5b473080aa8a7e1b355c9f8a5cbb81fe2b09','coordinator','coordinator',NULL,NULL,1806547505,'[]');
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
INSERT INTO "audit_log" VALUES(1,1798771505,'uid 0','host','migrate',NULL,NULL,NULL,'done',NULL,'8ae3f487e7c840849f6f823e646eafe6',NULL,'0x0000000000000000000000000000000000000000000000000000000000000000','0x5a2ef8b49e523e6224ea8db1f1bf45839b932ed3b515dd00d8ae8c3e7f816cbe');
INSERT INTO "audit_log" VALUES(2,1798771505,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'114c1f4d5e6e4b0ca833617fc3ef3b33',NULL,'0x5a2ef8b49e523e6224ea8db1f1bf45839b932ed3b515dd00d8ae8c3e7f816cbe','0x51e0eed662a547b43b6d7dd573ddd59b42b6cdd6c068d851365728fc94a99969');
INSERT INTO "audit_log" VALUES(3,1798771505,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'a69b51a66c494914b7019723dc7e39b3',NULL,'0x51e0eed662a547b43b6d7dd573ddd59b42b6cdd6c068d851365728fc94a99969','0xea85ef00de3f962782b8278c54d6489530e3a797f4f423465d4645937f505ff8');
INSERT INTO "audit_log" VALUES(4,1798771505,'uid 0','host','renew_coordinator',NULL,NULL,NULL,'done',NULL,'6bc4421a0ddd492d89898e57397be8ea',NULL,'0xea85ef00de3f962782b8278c54d6489530e3a797f4f423465d4645937f505ff8','0x43ec2b1c8c5409f405afc0a4a2005550957942822036d6616f80ae843a95d0fb');
INSERT INTO "audit_log" VALUES(5,1798771506,'uid 0','host','deploy_contracts',NULL,NULL,NULL,'done',NULL,'a631ca84932c45359f5730df79c67ae1',NULL,'0x43ec2b1c8c5409f405afc0a4a2005550957942822036d6616f80ae843a95d0fb','0x8508f14f809b52319ed9f518e578125ca1d9f01ec1c1e2b7dd58e46d39c4356d');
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
INSERT INTO "chain_blocks" VALUES(1,'0xf76d96829927d08a3d1871dcaa17dcbf3538810e9fc56603552e95ec7fff88f3');
INSERT INTO "chain_blocks" VALUES(2,'0x06314341c6d68e71573dd5953f649921501667f3c2312dc3458dc78d7b3587b1');
INSERT INTO "chain_blocks" VALUES(3,'0x241966596d6e7a8b1b92ed1f3fc2812df476eb8d6c25a32f5c1a43644834eae5');
INSERT INTO "chain_blocks" VALUES(4,'0x332d958d180baeb51e6ff3b3099b113a8089e620512388a42986d840b8154d04');
INSERT INTO "chain_blocks" VALUES(5,'0xaabedf1f61050fb63b9e977e3b027f4e1028dc519876d8a254f6ec3e82428b99');
INSERT INTO "chain_blocks" VALUES(6,'0xb8ee12cdd6cb6d5811b182f467e3186401bdf0705baf7d907012619d1e74c17c');
INSERT INTO "chain_blocks" VALUES(7,'0x36dbc50b86563967d8da6ca76564bd69b3b683bf12a6ce85864240fd0c62f091');
INSERT INTO "chain_blocks" VALUES(8,'0xd48d0fb0da6c4783da22d5115f5a402f7270f6ad1ca920019bab636240eb7ccf');
CREATE TABLE chain_cursor (
	id BIGINT NOT NULL, 
	number BIGINT NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	parent_hash VARCHAR(66) NOT NULL, 
	timestamp_unix_s BIGINT NOT NULL, 
	final_number BIGINT NOT NULL, 
	PRIMARY KEY (id)
);
INSERT INTO "chain_cursor" VALUES(1,8,'0xd48d0fb0da6c4783da22d5115f5a402f7270f6ad1ca920019bab636240eb7ccf','0x36dbc50b86563967d8da6ca76564bd69b3b683bf12a6ce85864240fd0c62f091',1798771506,8);
CREATE TABLE chain_documents (
	kind VARCHAR(20) NOT NULL, 
	"key" VARCHAR(100) NOT NULL, 
	block BIGINT NOT NULL, 
	replaced_block BIGINT, 
	body TEXT NOT NULL, 
	PRIMARY KEY (kind, "key", block)
);
INSERT INTO "chain_documents" VALUES('council','',1,2,'{"changed_block":1,"members":["0x43cdbEb2d20f4F673A77D50D9389C03De5E87f52","0x77b07fa3dC059d2a916446126E4a419F492f8385","0xdec851BcDc344f1167BE583FcCD7AE2F0005b786"],"threshold":2,"helper":null}');
INSERT INTO "chain_documents" VALUES('council','',2,NULL,'{"changed_block":2,"members":["0x43cdbEb2d20f4F673A77D50D9389C03De5E87f52","0x77b07fa3dC059d2a916446126E4a419F492f8385","0xdec851BcDc344f1167BE583FcCD7AE2F0005b786"],"threshold":2,"helper":"0x42E643a101810Bc01b6435a17dDdC421278918DF"}');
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
INSERT INTO "event_stream" VALUES(1,1798771506,'council.changed',NULL,NULL,NULL,'{"threshold": 2}');
INSERT INTO "event_stream" VALUES(2,1798771507,'council.helper_named',NULL,NULL,NULL,'{"helper": "0x42E643a101810Bc01b6435a17dDdC421278918DF"}');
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
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_task ON audit_log (task);
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_grants_token ON grants (token);
CREATE UNIQUE INDEX ix_chain_documents_current ON chain_documents (kind, "key") WHERE replaced_block IS NULL;
CREATE INDEX ix_chain_documents_replaced ON chain_documents (replaced_block) WHERE replaced_block IS NOT NULL;
CREATE INDEX ix_chain_documents_block ON chain_documents (block);
CREATE INDEX ix_chain_labels_block ON chain_labels (block);
CREATE INDEX ix_chain_labels_key ON chain_labels (label, "key");
CREATE INDEX ix_outbox_node ON outbox (node, changed_unix_s);
CREATE INDEX ix_outbox_round ON outbox (task, round);
CREATE INDEX ix_outbox_status ON outbox (status);
CREATE INDEX ix_outbox_not_final ON outbox (is_final, block_number);
CREATE INDEX ix_outbox_block_number ON outbox (block_number);
CREATE INDEX ix_transactions_slot ON transactions (sender, nonce);
CREATE INDEX ix_event_stream_round ON event_stream (task, round);
CREATE INDEX ix_enrolments_node ON enrolments (node);
CREATE INDEX ix_withdrawals_node ON withdrawals (node);
CREATE INDEX ix_evaluations_digest ON evaluations (digest);
CREATE INDEX ix_idempotency_keys_claimed_unix_s ON idempotency_keys (claimed_unix_s);
CREATE INDEX ix_idempotency_keys_account ON idempotency_keys (account);
CREATE INDEX ix_flower_runs_round ON flower_runs (task, round);
CREATE INDEX ix_sessions_user ON sessions (user);
CREATE INDEX ix_sessions_token ON sessions (token);
CREATE INDEX ix_passkeys_user ON passkeys (user);
CREATE INDEX ix_webhook_deliveries_due ON webhook_deliveries (status, next_unix_s);
DELETE FROM "sqlite_sequence";
INSERT INTO "sqlite_sequence" VALUES('api_tokens',3);
INSERT INTO "sqlite_sequence" VALUES('event_stream',2);
COMMIT;
PRAGMA user_version = 0;
