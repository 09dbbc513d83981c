"""Start-up checks that reject plain HTTP, weak secrets and readable secret files in production."""

import stat
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

from sqlalchemy import make_url
from sqlalchemy.exc import ArgumentError

from orchestrator.settings import Settings, describe_setting

_MIN_SECRET_LENGTH = 32
_MIN_PASSWORD_LENGTH = 16
_MIN_DIFFERENT = 10
"""Distinct characters required in a secret. 32 random hex digits almost always have this many."""
_MIN_DIFFERENT_OF_PASSWORD = 6


def find_insecure_settings(settings: Settings) -> tuple[str, ...]:
    """Return one message for each insecure setting. Development mode always passes."""
    if settings.mode == "development":
        return ()
    return (*_addresses(settings), *_secrets(settings), *_files(settings))


def _addresses(settings: Settings) -> Iterator[str]:
    if settings.public_url is None or urlsplit(settings.public_url).scheme != "https":
        yield f"{describe_setting('public_url')} must be the https address by which the hub is reached"
    if settings.oidc_issuer is not None and urlsplit(settings.oidc_issuer).scheme != "https":
        yield f"{describe_setting('oidc_issuer')} must be https"


def _secrets(settings: Settings) -> Iterator[str]:
    file = settings.oidc_client_secret_file
    if settings.oidc_issuer is not None and file is not None and _is_weak(file):
        name = describe_setting("oidc_client_secret_file")
        yield f"{name} must hold {_MIN_SECRET_LENGTH} random characters"
    database = describe_setting("database_url")
    try:
        password = make_url(settings.database_url).password
    except ArgumentError:
        yield f"{database} is not a valid database URL"
        return
    if password is not None and (
        len(password) < _MIN_PASSWORD_LENGTH or len(set(password)) < _MIN_DIFFERENT_OF_PASSWORD
    ):
        yield f"{database} needs a password of {_MIN_PASSWORD_LENGTH} random characters or more"


def _is_weak(file: Path) -> bool:
    try:
        secret = file.read_bytes().strip()
    except OSError:
        secret = b""
    return len(secret) < _MIN_SECRET_LENGTH or len(set(secret)) < _MIN_DIFFERENT


def _files(settings: Settings) -> Iterator[str]:
    names = ("relayer_key_file", "oidc_client_secret_file")
    files = [(name, getattr(settings, name)) for name in names]
    if (folder := settings.token_folder).is_dir():
        files += [("token_folder", file) for file in sorted(folder.iterdir()) if file.is_file()]
    for name, file in files:
        if file is not None and _others_read(file):
            yield f"{describe_setting(name)}: {file} can be read by others; run chmod 600 on it"


def _others_read(file: Path) -> bool:
    try:
        return bool(file.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO))
    except OSError:
        return False
