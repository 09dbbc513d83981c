BEGIN TRANSACTION;
CREATE TABLE aggregates (
    task INTEGER NOT NULL,
    round INTEGER NOT NULL,
    inputs_digest TEXT NOT NULL,
    digest TEXT NOT NULL,
    PRIMARY KEY (task, round)
) WITHOUT ROWID;
CREATE TABLE failures (
    task INTEGER NOT NULL,
    round INTEGER NOT NULL,
    stage TEXT NOT NULL,
    code TEXT NOT NULL,
    reason TEXT NOT NULL,
    failed_at TEXT NOT NULL,
    PRIMARY KEY (task, round, stage)
) WITHOUT ROWID;
INSERT INTO "failures" VALUES(1,1,'train','too_late','the phase had ended','2027-01-10T11:17:14.679Z');
CREATE TABLE refused_bundles (
    digest TEXT PRIMARY KEY,
    messages INTEGER NOT NULL,
    refused_at TEXT NOT NULL
) WITHOUT ROWID;
CREATE TABLE replies (
    task INTEGER NOT NULL,
    round INTEGER NOT NULL,
    kind TEXT NOT NULL,
    context TEXT NOT NULL,
    body TEXT NOT NULL,
    stored_at TEXT NOT NULL DEFAULT (strftime('%Y-%m-%dT%H:%M:%fZ', 'now')),
    PRIMARY KEY (task, round, kind, context)
) WITHOUT ROWID;
CREATE TABLE stated_mixes (
    task INTEGER NOT NULL,
    model_digest TEXT NOT NULL,
    body TEXT NOT NULL,
    PRIMARY KEY (task, model_digest)
) WITHOUT ROWID
;
COMMIT;
PRAGMA user_version = 0;
