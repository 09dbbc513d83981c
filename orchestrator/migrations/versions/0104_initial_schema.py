"""The first schema. No database is older, so nothing leads to it: ``migrate`` makes it from the tables."""

# Databases from before the first release have lower numbers, and must not pass for migrated.
revision = "0104"
down_revision = None
