"""The first schema: the projection of the chain, and the hub's own records."""

import sqlalchemy as sa
from alembic import op

# Databases from before the first release have lower numbers, and must not pass for migrated.
revision = "0100"
down_revision = None


def upgrade() -> None:
    """Apply the change."""
    op.create_table(
        "absence_notes",
        sa.Column("task", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("round", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("phase", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("node", sa.String(length=42), nullable=False),
        sa.Column("reason", sa.String(length=40), nullable=False),
        sa.Column("since_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("task", "round", "phase", "node"),
    )
    op.create_table(
        "api_tokens",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("name", sa.String(length=100), nullable=False),
        sa.Column("role", sa.String(length=20), nullable=False),
        sa.Column("token_hash", sa.String(length=64), nullable=False),
        sa.Column("node", sa.String(length=42), nullable=True),
        sa.Column("operations", sa.JSON(none_as_null=True), nullable=True),
        sa.Column("created_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("expires_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("issued_by", sa.String(length=100), nullable=False),
        sa.Column("signer", sa.String(length=42), nullable=True),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("token_hash"),
    )
    op.create_index("ix_api_tokens_name", "api_tokens", ["name"])
    op.create_table(
        "audit_epochs",
        sa.Column("first_row", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("last_row", sa.BigInteger(), nullable=False),
        sa.Column("root", sa.String(length=66), nullable=False),
        sa.Column("closed_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("first_row"),
    )
    op.create_table(
        "audit_log",
        sa.Column("number", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("time_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("principal", sa.String(length=200), nullable=False),
        sa.Column("role", sa.String(length=200), nullable=False),
        sa.Column("operation", sa.String(length=200), nullable=False),
        sa.Column("task", sa.BigInteger(), nullable=True),
        sa.Column("round", sa.BigInteger(), nullable=True),
        sa.Column("node", sa.String(length=42), nullable=True),
        sa.Column("outcome", sa.String(length=10), nullable=False),
        sa.Column("reason", sa.String(length=200), nullable=True),
        sa.Column("correlation_id", sa.String(length=200), nullable=False),
        sa.Column("body_digest", sa.String(length=66), nullable=True),
        sa.Column("previous_hash", sa.String(length=66), nullable=False),
        sa.Column("hash", sa.String(length=66), nullable=False),
        sa.PrimaryKeyConstraint("number"),
        sa.UniqueConstraint("previous_hash", name="uq_audit_log_previous_hash"),
    )
    op.create_index("ix_audit_log_body_digest", "audit_log", ["body_digest"])
    op.create_index("ix_audit_log_node", "audit_log", ["node"])
    op.create_index("ix_audit_log_principal", "audit_log", ["principal"])
    op.create_index("ix_audit_log_task", "audit_log", ["task"])
    op.create_table(
        "audit_refusals",
        sa.Column("kind", sa.String(length=64), nullable=False),
        sa.Column("principal", sa.String(length=200), nullable=False),
        sa.Column("entry", sa.JSON(), nullable=False),
        sa.Column("more", sa.BigInteger(), nullable=False),
        sa.Column("since_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("kind"),
    )
    op.create_index("ix_audit_refusals_principal", "audit_refusals", ["principal"])
    op.create_index("ix_audit_refusals_since_unix_s", "audit_refusals", ["since_unix_s"])
    op.create_table(
        "chain_blocks",
        sa.Column("number", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("hash", sa.String(length=66), nullable=False),
        sa.PrimaryKeyConstraint("number"),
    )
    op.create_table(
        "chain_cursor",
        sa.Column("id", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("number", sa.BigInteger(), nullable=False),
        sa.Column("hash", sa.String(length=66), nullable=False),
        sa.Column("parent_hash", sa.String(length=66), nullable=False),
        sa.Column("timestamp_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("final_number", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )
    op.create_table(
        "chain_documents",
        sa.Column("kind", sa.String(length=20), nullable=False),
        sa.Column(
            "key",
            sa.String(length=100).with_variant(sa.String(length=100, collation="C"), "postgresql"),
            nullable=False,
        ),
        sa.Column("block", sa.BigInteger(), nullable=False),
        sa.Column("replaced_block", sa.BigInteger(), nullable=True),
        sa.Column("body", sa.Text(), nullable=False),
        sa.PrimaryKeyConstraint("kind", "key", "block"),
    )
    op.create_index("ix_chain_documents_block", "chain_documents", ["block"])
    op.create_index(
        "ix_chain_documents_current",
        "chain_documents",
        ["kind", "key"],
        unique=True,
        sqlite_where=sa.text("replaced_block IS NULL"),
        postgresql_where=sa.text("replaced_block IS NULL"),
    )
    op.create_index(
        "ix_chain_documents_replaced",
        "chain_documents",
        ["replaced_block"],
        sqlite_where=sa.text("replaced_block IS NOT NULL"),
        postgresql_where=sa.text("replaced_block IS NOT NULL"),
    )
    op.create_table(
        "chain_labels",
        sa.Column("label", sa.String(length=20), nullable=False),
        sa.Column("value", sa.String(length=100), nullable=False),
        sa.Column("kind", sa.String(length=20), nullable=False),
        sa.Column(
            "key",
            sa.String(length=100).with_variant(sa.String(length=100, collation="C"), "postgresql"),
            nullable=False,
        ),
        sa.Column("block", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("label", "value", "kind", "key"),
    )
    op.create_index("ix_chain_labels_block", "chain_labels", ["block"])
    op.create_index("ix_chain_labels_key", "chain_labels", ["label", "key"])
    op.create_table(
        "chain_witnesses",
        sa.Column("position", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("name", sa.String(length=40), nullable=False),
        sa.Column("head", sa.BigInteger(), nullable=True),
        sa.Column("checked_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("fault", sa.String(length=300), nullable=True),
        sa.Column("is_disputed", sa.Boolean(), nullable=False),
        sa.PrimaryKeyConstraint("position"),
    )
    op.create_table(
        "challenge_key",
        sa.Column("key", sa.String(length=64), nullable=False),
        sa.PrimaryKeyConstraint("key"),
    )
    op.create_table(
        "daily_usage",
        sa.Column("account", sa.String(length=250), nullable=False),
        sa.Column("day", sa.BigInteger(), nullable=False),
        sa.Column("changes", sa.BigInteger(), nullable=False),
        sa.Column("stored_bytes", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("account"),
    )
    op.create_table(
        "enrolments",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("node", sa.String(length=42), nullable=False),
        sa.Column("group_number", sa.BigInteger(), nullable=False),
        sa.Column("statement", sa.JSON(), nullable=False),
        sa.Column("signature", sa.Text(), nullable=False),
        sa.Column("status", sa.String(length=10), nullable=False),
        sa.Column("received_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("changed_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("reason", sa.String(length=500), nullable=True),
        sa.PrimaryKeyConstraint("id"),
    )
    op.create_index("ix_enrolments_node", "enrolments", ["node"])
    op.create_table(
        "evaluations",
        sa.Column("task", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("round", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("name", sa.String(length=100), nullable=False),
        sa.Column("digest", sa.String(length=66), nullable=False),
        sa.Column("records", sa.BigInteger(), nullable=False),
        sa.Column("correct", sa.BigInteger(), nullable=False),
        sa.Column("accuracy", sa.Float(), nullable=False),
        sa.Column("interval_low", sa.Float(), nullable=False),
        sa.Column("interval_high", sa.Float(), nullable=False),
        sa.Column("loss_nats", sa.Float(), nullable=False),
        sa.PrimaryKeyConstraint("task", "round", "name"),
    )
    op.create_table(
        "event_stream",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("created_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("kind", sa.String(length=40), nullable=False),
        sa.Column("task", sa.BigInteger(), nullable=True),
        sa.Column("round", sa.BigInteger(), nullable=True),
        sa.Column("node", sa.String(length=42), nullable=True),
        sa.Column("facts", sa.JSON(), nullable=False),
        sa.PrimaryKeyConstraint("id"),
        sqlite_autoincrement=True,
    )
    op.create_table(
        "flower_runs",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("task", sa.BigInteger(), nullable=False),
        sa.Column("round", sa.BigInteger(), nullable=False),
        sa.Column("run_id", sa.String(length=40), nullable=True),
        sa.Column("status", sa.String(length=12), nullable=False),
        sa.Column("changed_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("error", sa.String(length=500), nullable=True),
        sa.PrimaryKeyConstraint("id"),
    )
    op.create_index("ix_flower_runs_round", "flower_runs", ["task", "round"])
    op.create_table(
        "idempotency_keys",
        sa.Column("scope", sa.String(length=64), nullable=False),
        sa.Column("token", sa.String(length=32), nullable=False),
        sa.Column("account", sa.String(length=250), nullable=False),
        sa.Column("fingerprint", sa.String(length=64), nullable=False),
        sa.Column("claimed_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("status", sa.BigInteger(), nullable=True),
        sa.Column("headers", sa.JSON(), nullable=False),
        sa.Column("body", sa.LargeBinary(), nullable=True),
        sa.PrimaryKeyConstraint("scope"),
    )
    op.create_index("ix_idempotency_keys_account", "idempotency_keys", ["account"])
    op.create_index("ix_idempotency_keys_claimed_unix_s", "idempotency_keys", ["claimed_unix_s"])
    op.create_table(
        "node_names",
        sa.Column("node", sa.String(length=42), nullable=False),
        sa.Column("name", sa.String(length=100), nullable=False),
        sa.PrimaryKeyConstraint("node"),
    )
    op.create_table(
        "outbox",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("key", sa.String(length=200), nullable=False),
        sa.Column("kind", sa.String(length=20), nullable=False),
        sa.Column("task", sa.BigInteger(), nullable=True),
        sa.Column("round", sa.BigInteger(), nullable=True),
        sa.Column("node", sa.String(length=42), nullable=True),
        sa.Column("payload", sa.JSON(), nullable=False),
        sa.Column("status", sa.String(length=10), nullable=False),
        sa.Column("attempts", sa.BigInteger(), nullable=False),
        sa.Column("created_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("changed_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("sender", sa.String(length=42), nullable=True),
        sa.Column("nonce", sa.BigInteger(), nullable=True),
        sa.Column("position", sa.BigInteger(), nullable=True),
        sa.Column("transaction_hash", sa.String(length=66), nullable=True),
        sa.Column("gas_used", sa.BigInteger(), nullable=False),
        sa.Column("block_number", sa.BigInteger(), nullable=True),
        sa.Column("block_hash", sa.String(length=66), nullable=True),
        sa.Column("is_final", sa.Boolean(), nullable=False),
        sa.Column("error", sa.String(length=500), nullable=True),
        sa.Column("correlation_id", sa.String(length=64), nullable=True),
        sa.Column("is_charged", sa.Boolean(), nullable=False),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("key", name="uq_outbox_key"),
        sa.UniqueConstraint("sender", "nonce", "position", name="uq_outbox_slot"),
    )
    op.create_index("ix_outbox_block_number", "outbox", ["block_number"])
    op.create_index("ix_outbox_node", "outbox", ["node", "changed_unix_s"])
    op.create_index("ix_outbox_round", "outbox", ["task", "round"])
    op.create_index("ix_outbox_status", "outbox", ["status"])
    op.create_table(
        "policies",
        sa.Column("node", sa.String(length=42), nullable=False),
        sa.Column("version", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("digest", sa.String(length=66), nullable=False),
        sa.Column("document", sa.Text(), nullable=False),
        sa.Column("declared_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("node", "version"),
    )
    op.create_table(
        "sites",
        sa.Column("node", sa.String(length=42), nullable=False),
        sa.Column("name", sa.String(length=100), nullable=False),
        sa.Column("state", sa.String(length=20), nullable=False),
        sa.PrimaryKeyConstraint("node", "name"),
    )
    op.create_table(
        "task_orders",
        sa.Column("spec_digest", sa.String(length=66), nullable=False),
        sa.Column("name", sa.String(length=100), nullable=False),
        sa.Column("call_key", sa.String(length=200), nullable=False),
        sa.Column("pool", sa.String(length=78), nullable=False),
        sa.Column("created_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("spec_digest"),
    )
    op.create_table(
        "transactions",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("hash", sa.String(length=66), nullable=False),
        sa.Column("sender", sa.String(length=42), nullable=False),
        sa.Column("nonce", sa.BigInteger(), nullable=False),
        sa.Column("raw", sa.LargeBinary(), nullable=False),
        sa.Column("most_wei", sa.String(length=78), nullable=False),
        sa.Column("tip_wei", sa.String(length=78), nullable=False),
        sa.Column("signed_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("hash", name="uq_transactions_hash"),
    )
    op.create_index("ix_transactions_slot", "transactions", ["sender", "nonce"])
    op.create_table(
        "webhooks",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("url", sa.String(length=2000), nullable=False),
        sa.Column("kinds", sa.JSON(), nullable=False),
        sa.Column("salt", sa.LargeBinary(), nullable=False),
        sa.Column("after_event", sa.BigInteger(), nullable=False),
        sa.Column("created_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id"),
        sqlite_autoincrement=True,
    )
    op.create_table(
        "worker_lease",
        sa.Column("id", sa.BigInteger(), autoincrement=False, nullable=False),
        sa.Column("holder", sa.String(length=100), nullable=False),
        sa.Column("fence", sa.BigInteger(), nullable=False),
        sa.Column("expires_unix_s", sa.BigInteger(), nullable=False),
        sa.PrimaryKeyConstraint("id"),
    )
    op.create_table(
        "enrolment_invites",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("digest", sa.String(length=66), nullable=False),
        sa.Column("network", sa.String(length=100), nullable=False),
        sa.Column("group_number", sa.BigInteger(), nullable=False),
        sa.Column("created_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("expires_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("enrolment", sa.BigInteger(), nullable=True),
        sa.ForeignKeyConstraint(
            ["enrolment"],
            ["enrolments.id"],
        ),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("digest"),
        sa.UniqueConstraint("enrolment"),
    )
    op.create_table(
        "sessions",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("kind", sa.String(length=10), nullable=False),
        sa.Column("secret_hash", sa.String(length=64), nullable=False),
        sa.Column("name", sa.String(length=100), nullable=False),
        sa.Column("role", sa.String(length=20), nullable=False),
        sa.Column("node", sa.String(length=42), nullable=True),
        sa.Column("operations", sa.JSON(none_as_null=True), nullable=True),
        sa.Column("token", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=True),
        sa.Column("expires_unix_s", sa.BigInteger(), nullable=False),
        sa.ForeignKeyConstraint(["token"], ["api_tokens.id"], ondelete="CASCADE"),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("secret_hash"),
    )
    op.create_index("ix_sessions_token", "sessions", ["token"])
    op.create_table(
        "webhook_deliveries",
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), nullable=False),
        sa.Column("subscription", sa.BigInteger(), nullable=False),
        sa.Column("event", sa.BigInteger(), nullable=False),
        sa.Column("status", sa.String(length=10), nullable=False),
        sa.Column("attempts", sa.BigInteger(), nullable=False),
        sa.Column("next_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("changed_unix_s", sa.BigInteger(), nullable=False),
        sa.Column("answered", sa.BigInteger(), nullable=True),
        sa.Column("error", sa.String(length=300), nullable=True),
        sa.ForeignKeyConstraint(["subscription"], ["webhooks.id"], ondelete="CASCADE"),
        sa.PrimaryKeyConstraint("id"),
        sa.UniqueConstraint("subscription", "event", name="uq_webhook_deliveries_event"),
    )
    op.create_index("ix_webhook_deliveries_due", "webhook_deliveries", ["status", "next_unix_s"])


def downgrade() -> None:
    """Undo the change."""
    op.drop_table("webhook_deliveries")
    op.drop_table("sessions")
    op.drop_table("enrolment_invites")
    op.drop_table("worker_lease")
    op.drop_table("webhooks")
    op.drop_table("transactions")
    op.drop_table("task_orders")
    op.drop_table("sites")
    op.drop_table("policies")
    op.drop_table("outbox")
    op.drop_table("node_names")
    op.drop_table("idempotency_keys")
    op.drop_table("flower_runs")
    op.drop_table("event_stream")
    op.drop_table("evaluations")
    op.drop_table("enrolments")
    op.drop_table("daily_usage")
    op.drop_table("challenge_key")
    op.drop_table("chain_witnesses")
    op.drop_table("chain_labels")
    op.drop_table("chain_documents")
    op.drop_table("chain_cursor")
    op.drop_table("chain_blocks")
    op.drop_table("audit_refusals")
    op.drop_table("audit_log")
    op.drop_table("audit_epochs")
    op.drop_table("api_tokens")
    op.drop_table("absence_notes")
