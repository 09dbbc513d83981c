"""The hub's database, SQLite or PostgreSQL: connections and units of work. It knows no subject."""

from orchestrator.database.records import Database, DatabaseRecords, Repository, UnitOfWork, open_records

__all__ = ["Database", "DatabaseRecords", "Repository", "UnitOfWork", "open_records"]
