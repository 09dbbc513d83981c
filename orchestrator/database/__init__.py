"""Database access for SQLite and PostgreSQL: engines, transactions, and the worker's lease."""

from orchestrator.database.unit_of_work import Database, Repository, SqlDatabase, UnitOfWork, connect_database

__all__ = ["Database", "Repository", "SqlDatabase", "UnitOfWork", "connect_database"]
