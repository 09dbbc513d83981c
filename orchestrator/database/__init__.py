"""The hub's database, SQLite or PostgreSQL: connections and units of work. It knows no subject."""

from orchestrator.database.records import DatabaseRecords, Records, Repository, Unit, open_records

__all__ = ["DatabaseRecords", "Records", "Repository", "Unit", "open_records"]
