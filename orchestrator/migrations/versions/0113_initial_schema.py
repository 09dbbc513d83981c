"""The schema of release 0.2.0. It has no upgrade step: `migrate` creates an empty database's tables."""

# Databases from before that release have lower numbers, and must not pass for migrated.
revision = "0113"
down_revision = None
