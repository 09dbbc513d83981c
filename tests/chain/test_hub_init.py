"""``collegium hub init`` and ``doctor`` on a real chain. See tests/deploy for root and systemd."""

import os
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from deploy.hub import chain, doctor
from deploy.hub.certificates import ensure_ca, ensure_certificate
from tests.chain.anvil import Anvil, running_anvil
from tests.chain.consortium import MEMBERS
from tests.chain.hub_folder import COUNCIL, HubFolder
from tests.support.programs import require_program

INIT = ("hub", "init")
NO_CONTRACT = "0x" + "11" * 20


@pytest.fixture(scope="module")
def anvil(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Anvil]:
    """A separate chain: other tests move the shared one's clock ahead, which ``init`` rejects."""
    with running_anvil(tmp_path_factory.mktemp("anvil") / "anvil.log") as running:
        yield running


@pytest.fixture
def hub(anvil: Anvil, tmp_path: Path) -> HubFolder:
    return HubFolder(tmp_path / "Büro des Hubs", anvil)


def read_files(hub: HubFolder) -> dict[Path, tuple[bytes, int]]:
    files = (file for file in hub.folder.rglob("*") if file.is_file())
    return {file: (file.read_bytes(), file.stat().st_mtime_ns) for file in files}


def failures(hub: HubFolder) -> dict[str, str]:
    code, response = hub.invoke("hub", "doctor")
    found = {each["name"]: each["detail"] for each in response["data"]["checks"] if each["state"] == "failed"}
    assert (code, response["ok"]) == ((1, False) if found else (0, True))
    return found


@pytest.mark.system
def test_init_asks_for_funds_resumes_and_is_idempotent(hub: HubFolder) -> None:
    require_program("nginx")
    options = [*hub.options(), *COUNCIL]
    output = hub.run_failing(1, *INIT, *options)
    relayer = chain.read_relayer_address(hub.settings)
    (amount,) = re.findall(rf"pay {relayer} at least (\S+) ", output)
    hub.anvil.rpc("anvil_setBalance", relayer, hex(int(float(amount) * 1.01e18)))
    assert len(hub.run(*INIT)["created"]) == 1
    assert hub.settings.deployment().min_phase_s == 600
    before = read_files(hub)
    assert hub.run(*INIT, *options)["created"] == []
    assert "rpc_url" in hub.run_failing(2, *INIT, "--rpc-url=http://elsewhere")
    assert read_files(hub) == before
    hub.anvil.give_gas(relayer)
    assert failures(hub) == {}

    admin = hub.settings.token_folder / "admin"
    admin.unlink()
    assert hub.run(*INIT)["created"] == [f"the admin's token: {admin}"]
    hub.settings.relayer_key().unlink()
    assert "name_helper" in hub.run_failing(2, *INIT)


class Killed(BaseException):
    """Simulates SIGKILL: no ``except Exception`` catches it."""


@pytest.mark.system
def test_init_resumes_after_a_kill_before_each_file(hub: HubFolder, monkeypatch: pytest.MonkeyPatch) -> None:
    require_program("nginx")
    hub.give_relayer()
    options, rename, died_at = [*hub.options(), *COUNCIL], os.replace, set()

    def rename_or_die(source: Any, target: Any) -> None:
        if target not in died_at:
            died_at.add(target)
            raise Killed
        rename(source, target)

    with monkeypatch.context() as patch:
        patch.setattr(os, "replace", rename_or_die)
        while not (hub.folder / "deployment.json").exists():
            try:
                hub.run(*INIT, *options)
            except Killed:
                continue
    assert len(died_at) > 15
    checks = hub.run("hub", "doctor")["checks"]
    assert {each["name"] for each in checks if each["state"] != "ok"} <= {
        "users",
        "hub",
        "disk",
        "rpc_url, empty blocks",
    }


def test_invalid_init_options_cost_no_gas(hub: HubFolder) -> None:
    relayer, options = hub.give_relayer(), hub.options()
    one = (f"--member={MEMBERS[0]}", "--threshold=1")
    for rest, fragment in (
        ((), "--deployment"),
        ((one[0], "--threshold=2"), "distinct"),
        ((*one, f"--member={MEMBERS[0].lower()}"), "distinct"),
        ((one[0], f"--member={MEMBERS[1]}"), "--threshold"),
        ((one[0], "--collateral=5"), "--token"),
        ((*one, "--set=prot=1"), "port?"),
        ((*one, "--public-url=http://hub.test"), "https"),
        ((*one, "--public-url=hub.test"), "https://hub.example.org"),
        ((*one, "--database-url=mysql://x"), "neither"),
        ((*one, f"--certificate-file={__file__}", f"--certificate-key-file={__file__}"), "PEM"),
    ):
        code, response = hub.invoke(*INIT, *options, *rest)
        assert (code > 0, fragment in response["error"]["message"], hub.config.exists()) == (
            True,
            True,
            False,
        ), response
    assert "relayer" in hub.run_failing(2, *INIT, *options, *one, f"--member={relayer}")
    assert "no token" in hub.run_failing(3, *INIT, *one, f"--token={NO_CONTRACT}")
    assert hub.anvil.rpc("eth_getTransactionCount", relayer, "latest") == "0x0"


@pytest.mark.system
def test_doctor_reports_each_misconfiguration(
    hub: HubFolder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = HubFolder(tmp_path / "first", hub.anvil)
    first.give_relayer()
    first.run(*INIT, *first.options(), *COUNCIL)
    wrong = tmp_path / "wrong.json"
    wrong.write_bytes(first.settings.deployment().model_copy(update={"lens": NO_CONTRACT}).to_json())
    assert "code of Lens" in hub.run_failing(2, *INIT, *hub.options(), f"--deployment={wrong}")
    hub.run(*INIT, f"--deployment={first.settings.deployment_file}")

    require_program("nginx")
    # Building Flower's bundle takes seconds, and the other tests do it.
    monkeypatch.setattr(doctor, "_check_coordinator", lambda _settings: iter(()))
    settings = hub.settings
    ensure_ca(other := tmp_path / "other.pem")
    ensure_certificate(tmp_path / "hub.pem", ("localhost",), other)
    (tmp_path / "hub.key").replace(hub.folder / "tls" / "hub.key")
    (settings.token_folder / "admin").chmod(0o644)
    settings.artifact_folder.rmdir()
    settings.artifact_folder.touch()
    with socket.create_server(("127.0.0.1", settings.port)):
        found = failures(hub)
    expected = {
        "settings": "chmod 600",
        "artifacts": "",
        "relayer": "name_helper",
        "gas": "pay 0x",
        "certificate": "not the key",
        "proxy": "nginx rejects",
        "ports": str(settings.port),
    }
    assert found.keys() == expected.keys()
    assert [name for name, fragment in expected.items() if fragment not in found[name]] == []

    monkeypatch.setenv("COLLEGIUM_RPC_URL", "http://127.0.0.1:9/v3/0123456789abcdef")
    monkeypatch.setenv("COLLEGIUM_DATABASE_URL", "postgresql://hub:0123456789abcdef@127.0.0.1:9/hub")
    found = failures(hub)
    assert ("127.0.0.1:9" in found["rpc_url, endpoint"], "database_url" in found["database"]) == (True, True)
    assert "0123456789abcdef" not in str(found)
