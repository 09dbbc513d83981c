"""Tests for creating and validating the hub's TLS certificates."""

from datetime import timedelta
from pathlib import Path

import pytest

from deploy.hub import certificates
from deploy.hub.certificates import ensure_ca, ensure_certificate, find_tls_problem, key_path


def create_certificate(folder: Path, host: str = "hub.example.org") -> tuple[Path, Path, Path]:
    """Return a certificate, its key and its CA."""
    ca, certificate = folder / "ca.pem", folder / "hub.pem"
    ensure_ca(ca)
    ensure_certificate(certificate, (host,), ca)
    return certificate, key_path(certificate), ca


@pytest.mark.parametrize("host", ["hub.example.org", "192.0.2.7", "2001:db8::7", "münster.example.org"])
def test_certificate_is_validated_by_host_name_and_ca(tmp_path: Path, host: str) -> None:
    certificate, key, ca = create_certificate(tmp_path, host)
    assert find_tls_problem(certificate, key, ca, host) is None
    assert "mismatch" in str(find_tls_problem(certificate, key, ca, "192.0.2.8"))
    assert {file.stat().st_mode & 0o777 for file in (key, key_path(ca))} == {0o600}


def test_wrong_key_and_wrong_ca_are_reported(tmp_path: Path) -> None:
    certificate, key, ca = create_certificate(tmp_path / "one")
    _, other_key, other_ca = create_certificate(tmp_path / "other")
    assert "not the key" in str(find_tls_problem(certificate, other_key, ca, "hub.example.org"))
    assert "ca_file" in str(find_tls_problem(certificate, key, other_ca, "hub.example.org"))


def test_certificate_is_renewed_only_for_a_new_name_or_near_expiry(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(certificates, "_PUBLIC_LIFETIME", timedelta(days=29))
        certificate, _, ca = create_certificate(tmp_path)
    results = [ensure_certificate(certificate, (host,), ca) for host in ("hub.example.org",) * 2 + ("b",)]
    assert results == [True, False, True]


def test_externally_issued_certificate_is_never_replaced(tmp_path: Path) -> None:
    certificate, _, _ = create_certificate(tmp_path / "bought")
    *_, ca = create_certificate(tmp_path / "own")
    assert not ensure_certificate(certificate, ("another.example.org",), ca)
