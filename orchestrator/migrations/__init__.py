"""Alembic migrations, which `collegium hub upgrade` runs.

Every change to the tables needs a migration in `versions`; a test enforces this.
"""
