"""The hub's database: its transactions, the list of its tables, and the worker's lease."""

from collegium.common.database.unit_of_work import (
    Database,
    Repository,
    SqlDatabase,
    UnitOfWork,
    connect_database,
)

__all__ = ["Database", "Repository", "SqlDatabase", "UnitOfWork", "connect_database"]
