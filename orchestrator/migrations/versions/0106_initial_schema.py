"""The initial schema. It has no upgrade step: `migrate` creates it from the table definitions."""

# Databases from before the first release have lower numbers, and must not pass for migrated.
revision = "0106"
down_revision = None
