"""Alembic's entry point. Runs the migrations on the connection that `migrate` passes in."""

from alembic import context

from orchestrator.database.tables import all_tables

connection = context.config.attributes["connection"]
context.configure(
    connection=connection, target_metadata=all_tables(), render_as_batch=True, transactional_ddl=True
)
with context.begin_transaction():
    context.run_migrations()
