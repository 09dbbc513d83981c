"""The hub's database, SQLite or PostgreSQL. A repository's methods are named for the question they answer."""

from orchestrator.database.records import DatabaseRecords, Records, Unit, open_records

__all__ = ["DatabaseRecords", "Records", "Unit", "open_records"]
