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
INSERT INTO "api_tokens" VALUES(1799508540,'the hub',NULL,1,'c6c1cea066b4679eb3d903cf304120ba1a9a55f3989c2a5acab6926f9b44418d','first admin','admin',NULL,NULL,1807284540,'[]');
INSERT INTO "api_tokens" VALUES(1799508540,'the hub',NULL,2,'1012bd233e6f5d5193294d94ca0b6513bf996dd371d5a7dfefc3b3b2fabff458','first auditor','auditor',NULL,NULL,1807284540,'[]');
INSERT INTO "api_tokens" VALUES(1799508540,'the hub',NULL,3,'6b5410611aed88596a01937faf552aa7d88db688556663ff3ac1c47c4393c839','coordinator','coordinator',NULL,NULL,1807284540,'[]');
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
INSERT INTO "audit_log" VALUES(1,1799508539,'uid 0','host','migrate',NULL,NULL,NULL,'done',NULL,'f41afbfba16f4d29bc88cc04c407978b',NULL,'0x0000000000000000000000000000000000000000000000000000000000000000','0x5c8d93a703f786d3cbbedfc74e69b7f329c0ce4562c3800eb45f4ac095be52b4');
INSERT INTO "audit_log" VALUES(2,1799508540,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'39ad6a84453a40b19daf84e266aa39a4',NULL,'0x5c8d93a703f786d3cbbedfc74e69b7f329c0ce4562c3800eb45f4ac095be52b4','0x33d40550b913535b5daf85cd7e092fd88947f1d66fa6f97e5eed913bfe209469');
INSERT INTO "audit_log" VALUES(3,1799508540,'uid 0','host','first_token',NULL,NULL,NULL,'done',NULL,'3fddc200dd044c8d93dbea8cc9886592',NULL,'0x33d40550b913535b5daf85cd7e092fd88947f1d66fa6f97e5eed913bfe209469','0x36b414893aa87079106b115e82669ba3d79cdbd36a782fa839c224b89202daba');
INSERT INTO "audit_log" VALUES(4,1799508540,'uid 0','host','renew_coordinator',NULL,NULL,NULL,'done',NULL,'b542e5b73c7547d790e83b857b620c47',NULL,'0x36b414893aa87079106b115e82669ba3d79cdbd36a782fa839c224b89202daba','0x80f3b63ffb43059db7be88f8fd162318a971e8d100ca3211148ad9593cc2adf2');
INSERT INTO "audit_log" VALUES(5,1799508540,'uid 0','host','deploy_contracts',NULL,NULL,NULL,'done',NULL,'c9c4e4c8841d4be2941d43c7dcab4a83',NULL,'0x80f3b63ffb43059db7be88f8fd162318a971e8d100ca3211148ad9593cc2adf2','0x60ae060ce063b851c57281af75f865ea0b5e24e03dd89a17bb926eb898e72541');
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
INSERT INTO "chain_blocks" VALUES(1,'0x396081586438570420cda8127491d270a87f1735a97b09dae23e2eccec2af424');
INSERT INTO "chain_blocks" VALUES(2,'0x8904ab6d8a35e1aad5a1a79c1a39703f420c0b0efac05843c095fb9b2c1d9ac9');
INSERT INTO "chain_blocks" VALUES(3,'0x896d5beed4d85c53271e417b6c58a360f90ffcfece13319915ee086418771b2f');
INSERT INTO "chain_blocks" VALUES(4,'0x8a7bbf04c4f61af028ffd8606f7e1339f1263b45704f17f2d9818cf0ae78968c');
INSERT INTO "chain_blocks" VALUES(5,'0x1abbe665c6488255f42915f91d3e4f2c0decf173ee7145590f90db98f2587591');
INSERT INTO "chain_blocks" VALUES(6,'0x83d1fe393ba430cf4922c07ae92414d4bcd76e568b2e4c9c848bd3d7029fdd28');
INSERT INTO "chain_blocks" VALUES(7,'0xe0d67274d594fa4fc348de40201d42454b1689a728711f6296741249f4abc00f');
INSERT INTO "chain_blocks" VALUES(8,'0x421b7cb886a5d8dafdec8d01fb552be68d908ca2098d88ab743a949097b35f87');
CREATE TABLE chain_cursor (
	id BIGINT NOT NULL, 
	number BIGINT NOT NULL, 
	hash VARCHAR(66) NOT NULL, 
	parent_hash VARCHAR(66) NOT NULL, 
	timestamp_unix_s BIGINT NOT NULL, 
	final_number BIGINT NOT NULL, 
	PRIMARY KEY (id)
);
INSERT INTO "chain_cursor" VALUES(1,8,'0x421b7cb886a5d8dafdec8d01fb552be68d908ca2098d88ab743a949097b35f87','0xe0d67274d594fa4fc348de40201d42454b1689a728711f6296741249f4abc00f',1799508540,8);
CREATE TABLE chain_documents (
	kind VARCHAR(20) NOT NULL, 
	"key" VARCHAR(100) NOT NULL, 
	block BIGINT NOT NULL, 
	replaced_block BIGINT, 
	body TEXT NOT NULL, 
	PRIMARY KEY (kind, "key", block)
);
INSERT INTO "chain_documents" VALUES('council','',1,2,'{"changed_block":1,"members":["0x3c4Aa6dE5170410bB467984f24e71172D0795649","0x5a196adBdA82cf97297147009B1e3C968b383126","0xf3e8BB33Abf5deFDF4E28dd2637223b09Ab8Ad01"],"threshold":2,"helper":null,"pay_weights_percent":{}}');
INSERT INTO "chain_documents" VALUES('council','',2,NULL,'{"changed_block":2,"members":["0x3c4Aa6dE5170410bB467984f24e71172D0795649","0x5a196adBdA82cf97297147009B1e3C968b383126","0xf3e8BB33Abf5deFDF4E28dd2637223b09Ab8Ad01"],"threshold":2,"helper":"0x274c96a3c78F8b61E6dEa4A2AC0953C482F95DFF","pay_weights_percent":{}}');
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
INSERT INTO "event_stream" VALUES(1,1799508541,'council.changed',NULL,NULL,NULL,'{"threshold": 2}');
INSERT INTO "event_stream" VALUES(2,1799508541,'council.helper_named',NULL,NULL,NULL,'{"helper": "0x274c96a3c78F8b61E6dEa4A2AC0953C482F95DFF"}');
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
CREATE INDEX ix_audit_log_body_digest ON audit_log (body_digest);
CREATE INDEX ix_audit_log_node ON audit_log (node);
CREATE INDEX ix_audit_log_principal ON audit_log (principal);
CREATE INDEX ix_audit_refusals_since_unix_s ON audit_refusals (since_unix_s);
CREATE INDEX ix_audit_refusals_principal ON audit_refusals (principal);
CREATE INDEX ix_grants_token ON grants (token);
CREATE UNIQUE INDEX ix_chain_documents_current ON chain_documents (kind, "key") WHERE replaced_block IS NULL;
CREATE INDEX ix_chain_documents_replaced ON chain_documents (replaced_block) WHERE replaced_block IS NOT NULL;
CREATE INDEX ix_chain_documents_block ON chain_documents (block);
CREATE INDEX ix_chain_labels_block ON chain_labels (block);
CREATE INDEX ix_chain_labels_key ON chain_labels (label, "key");
CREATE INDEX ix_outbox_block_number ON outbox (block_number);
CREATE INDEX ix_outbox_node ON outbox (node, changed_unix_s);
CREATE INDEX ix_outbox_status ON outbox (status);
CREATE INDEX ix_outbox_round ON outbox (task, round);
CREATE INDEX ix_outbox_not_final ON outbox (is_final, block_number);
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
