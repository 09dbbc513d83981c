"""The hub's database, SQLite or PostgreSQL: connections and units of work. It knows no subject."""

from orchestrator.database.unit_of_work import Database, Repository, SqlDatabase, UnitOfWork, connect_database

__all__ = ["Database", "Repository", "SqlDatabase", "UnitOfWork", "connect_database"]
