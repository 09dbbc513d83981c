"""SQLAlchemy engines and transactions for SQLite and PostgreSQL, which all REST APIs use."""
