"""Start-up checks that reject plain HTTP, weak secrets and readable secret files in production."""

import stat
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


def _addresses(settings: Settings) -> list[str]:
    found = []
    if settings.public_url is None or urlsplit(settings.public_url).scheme != "https":
        found.append(
            f"{describe_setting('public_url')} must be the https address by which the hub is reached"
        )
    if settings.oidc_issuer is not None and urlsplit(settings.oidc_issuer).scheme != "https":
        found.append(f"{describe_setting('oidc_issuer')} must be https")
    return found


def _secrets(settings: Settings) -> list[str]:
    files = {describe_setting("webhook_key_file"): settings.webhook_key_file}
    if settings.oidc_issuer is not None:
        files[describe_setting("oidc_client_secret_file")] = settings.oidc_client_secret_file
    found = [
        f"{name} must hold {_MIN_SECRET_LENGTH} random characters"
        for name, file in files.items()
        if file is not None and _is_weak(file)
    ]
    try:
        password = make_url(settings.database_url).password
    except ArgumentError:
        return [*found, f"{describe_setting('database_url')} is not a valid database URL"]
    if password is not None and (
        len(password) < _MIN_PASSWORD_LENGTH or len(set(password)) < _MIN_DIFFERENT_OF_PASSWORD
    ):
        found.append(
            f"{describe_setting('database_url')} needs a password of "
            f"{_MIN_PASSWORD_LENGTH} random characters or more"
        )
    return found


def _is_weak(file: Path) -> bool:
    try:
        secret = file.read_bytes().strip()
    except OSError:
        secret = b""
    return len(secret) < _MIN_SECRET_LENGTH or len(set(secret)) < _MIN_DIFFERENT


def _files(settings: Settings) -> list[str]:
    files = [
        (describe_setting("relayer_key_file"), settings.relayer_key_file),
        (describe_setting("oidc_client_secret_file"), settings.oidc_client_secret_file),
        (describe_setting("webhook_key_file"), settings.webhook_key_file),
    ]
    if settings.token_folder.is_dir():
        files += [
            (describe_setting("token_folder"), file)
            for file in sorted(settings.token_folder.iterdir())
            if file.is_file()
        ]
    return [
        f"{name}: {file} can be read by others; run chmod 600 on it"
        for name, file in files
        if file is not None and _others_read(file)
    ]


def _others_read(file: Path) -> bool:
    try:
        return bool(file.stat().st_mode & (stat.S_IRWXG | stat.S_IRWXO))
    except OSError:
        return False
