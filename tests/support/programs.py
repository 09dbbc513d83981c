"""Skipping of tests that need a system program. `make setup SYSTEM=1` installs all of them."""

import os
import shutil

import pytest


def require_program(name: str) -> None:
    """Skip the current test or fixture unless the program is installed."""
    if shutil.which(name, path=f"{os.environ.get('PATH', '')}{os.pathsep}/usr/sbin") is None:
        pytest.skip(f"{name} is not installed")
