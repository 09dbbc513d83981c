"""The files that each sandboxed service can read, probed by a process with the same profile."""

import json
import shutil
import subprocess
import sys
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import certifi
import pytest

from collegium.common.system.sandbox import Sandbox, parse_command
from tests.support.federation import Federation, provision
from tests.support.local_world import make_world
from tests.support.node_settings import set_settings
from tier_global.flower.bundle import installed_bundle
from tier_global.flower.superlink import server_app
from tier_global.flower.superlink.__main__ import SuperLinkSettings, build_coordinator_sandbox
from tier_global.flower.supernode.message_sandbox import (
    build_node_sandbox,
    build_supernode_sandbox,
    make_scratch_folder,
)
from tier_global.flower.supernode.supervisor import build_supernode_commands
from tier_global.node.config import NodeConfig
from tier_local.nvflare.provisioning.kit import Kit
from tier_local.nvflare.runners.sandbox_profiles import build_kit_profile, make_workspace
from tier_local.site.settings import SiteFile

READ_ALL = """
import json, os, sys
def can_read(path):
    try:
        open(path, "rb").read()
    except PermissionError:
        return False
    return True
print(json.dumps([path for path in sys.argv[1:] if can_read(path)]))
"""


def readable(kept: Sandbox, files: Collection[Path]) -> set[Path]:
    """Return the files that a process in the given sandbox can read."""
    command = kept.command([sys.executable, "-c", READ_ALL, *map(str, files)])
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return {Path(path) for path in json.loads(done.stdout)}


def write_files(folder: Path, *names: str) -> dict[str, Path]:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(name)
    return {name: folder / name for name in names}


def test_a_coordinator_reads_its_token_and_no_other_secret_of_the_hub(tmp_path: Path) -> None:
    files = write_files(
        tmp_path,
        *(
            "tokens/coordinator",
            "tokens/admin",
            "keys/council",
            "keys/relayer",
            "orchestrator/collegium.sqlite3",
        ),
        *("chain/deployment.json", "tls/superlink.key", "journal.jsonl", "superlink/superexec.secret"),
    )
    coordinators = tmp_path / "superlink" / "coordinators"
    coordinators.mkdir()
    environment = {
        server_app.TOKEN_VARIABLE: str(files["tokens/coordinator"]),
        server_app.DEPLOYMENT_VARIABLE: str(files["chain/deployment.json"]),
        server_app.JOURNAL_VARIABLE: str(files["journal.jsonl"]),
        server_app.URL_VARIABLE: "https://hub.example.org",
    }

    kept = build_coordinator_sandbox(
        SuperLinkSettings.from_options(["--port", "9000"]), coordinators, environment
    )

    assert readable(kept, files.values()) == {
        files["tokens/coordinator"],
        files["chain/deployment.json"],
        files["journal.jsonl"],
    }
    assert (kept.connect_ports, kept.unix_sockets) == ((9000, 443), False)


def test_a_superlink_reads_no_secret_but_its_own(tmp_path: Path) -> None:
    files = write_files(
        tmp_path, "tls/key", "tls/certificate", "tls/root", "tokens/coordinator", "keys/council"
    )
    options = [
        "--ssl-certfile",
        "tls/certificate",
        "--ssl-keyfile",
        "tls/key",
        "--ssl-ca-certfile",
        "tls/root",
    ]
    settings = SuperLinkSettings.from_options(
        [str(tmp_path / part) if "/" in part else part for part in options]
    )

    kept = Sandbox(read=settings.reads)

    assert readable(kept, files.values()) == {files[f"tls/{name}"] for name in ("key", "certificate", "root")}


@pytest.fixture
def node(tmp_path: Path) -> Callable[..., tuple[Sandbox, Mapping[str, Path]]]:
    """A factory for a node with one local hospital; returns its message handler's sandbox and files."""

    def make(**settings: object) -> tuple[Sandbox, Mapping[str, Path]]:
        files = write_files(
            tmp_path,
            *("node/node.key", "node/flower", "node/deployment.json", "node/state/node.sqlite"),
            *("hospital/records/train.jsonl", "neighbour/records/train.jsonl", "node/signer/signed.sqlite"),
        )
        network = {
            "name": "aurora",
            "sites": [{"name": "signer", "policy_file": "", "data_folder": "../hospital/records"}],
        }
        network["tracking"] = "tensorboard:../curves"
        config = {
            "address": "0x" + "11" * 20,
            "key_file": "node.key",
            "rpc_url": "http://localhost",
            "deployment_file": "deployment.json",
            "state_folder": "state",
            "network": network,
            "hub_url": "http://localhost",
            "allowed_bundles": [installed_bundle()],
            **settings,
        }
        config_file = set_settings(tmp_path / "node" / "node.toml", **config)
        scratch_folder = tmp_path / "scratch"
        scratch_folder.mkdir()
        return build_node_sandbox(NodeConfig.load(config_file), scratch_folder), files

    return make


def test_inner_job_can_write_the_networks_tracking_files(
    node: Callable[..., tuple[Sandbox, Mapping[str, Path]]], tmp_path: Path
) -> None:
    kept, _ = node()
    assert (tmp_path / "curves").resolve() in kept.write
    assert (tmp_path / "curves").is_dir()


def test_message_handler_cannot_read_the_key_when_a_signer_holds_it(
    node: Callable[..., tuple[Sandbox, Mapping[str, Path]]],
) -> None:
    kept, files = node(signer_socket="signer/socket")

    assert readable(kept, files.values()) == {
        files["node/deployment.json"],
        files["node/state/node.sqlite"],
        files["hospital/records/train.jsonl"],
    }


def test_message_handler_reads_the_key_when_there_is_no_signer(
    node: Callable[..., tuple[Sandbox, Mapping[str, Path]]],
) -> None:
    kept, files = node()

    assert files["node/node.key"] in readable(kept, files.values())


@pytest.mark.parametrize("signer_socket", [None, "signer/socket"])
def test_supernode_reaches_no_signing_key_and_no_signer(
    node: Callable[..., tuple[Sandbox, Mapping[str, Path]]], signer_socket: str | None, tmp_path: Path
) -> None:
    settings = {"signer_socket": signer_socket} if signer_socket else {}
    _, files = node(hub_url="https://localhost", flower_key_file="flower", **settings)
    others = write_files(tmp_path / "node", "signing-keys/signer-0x1.key", "api/operator.token")
    config = NodeConfig.load(tmp_path / "node/node.toml")

    parsed = parse_command(build_supernode_commands(config, tmp_path / "scratch")["flower-supernode"])

    assert parsed is not None
    assert readable(parsed[0], [config.file, *files.values(), *others.values()]) == {
        files["node/flower"],
        files["node/state/node.sqlite"],
    }
    assert not parsed[0].unix_sockets


def test_supernode_reads_the_machines_own_certificate_authorities(
    node: Callable[..., tuple[Sandbox, Mapping[str, Path]]], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for variable in ("SSL_CERT_FILE", "COLLEGIUM_CA_FILE"):
        monkeypatch.setenv(variable, str(shutil.copy(certifi.where(), tmp_path / variable)))
    node()
    sandbox = build_supernode_sandbox(NodeConfig.load(tmp_path / "node/node.toml"), tmp_path / "scratch")
    program = (
        "import ssl; from collegium.common.http.ca_bundle import ca_bundle_path; "
        "ssl.create_default_context(cafile=ca_bundle_path())"
    )
    subprocess.run(sandbox.command([sys.executable, "-P", "-c", program]), timeout=60, check=True)


def served_sandbox_profile(kit: Kit) -> Sandbox:
    """Return the sandbox of the kit's processes, after creating the folders that startup creates."""
    profile = build_kit_profile(kit)
    make_workspace(kit, profile)
    return profile


@pytest.fixture(scope="module")
def federation(tmp_path_factory: pytest.TempPathFactory) -> Federation:
    """A provisioned federation whose kits are not running."""
    return provision(make_world(tmp_path_factory.mktemp("world")))


def test_a_site_reads_its_own_records_and_nothing_of_its_neighbour(federation: Federation) -> None:
    own, neighbour = (
        SiteFile.load(federation.kits[name].site_files_folder, name) for name in federation.sites
    )
    assert own.policy_file
    assert neighbour.policy_file
    kit, other_kit = (federation.kits[name] for name in federation.sites)
    allowed = {own.data_folder / "train.jsonl", own.policy_file, kit.key_file}
    others = {neighbour.data_folder / "train.jsonl", neighbour.policy_file, other_kit.key_file}
    others |= {federation.kits[name].key_file for name in ("server", "admin")}

    assert readable(served_sandbox_profile(kit), allowed | others) == allowed
    assert readable(served_sandbox_profile(federation.kits["server"]), allowed | others) == {
        federation.kits["server"].key_file
    }


def test_site_cannot_widen_its_sandbox_for_the_next_start(federation: Federation) -> None:
    kit = federation.kits["hospital-1"]
    profile = served_sandbox_profile(kit)
    own_file = kit.site_files_folder / "hospital-1.json"
    before = own_file.read_bytes()
    script = """
        cd "$1" || exit 1
        echo x > run/written || exit 1
        echo x >> sites/hospital-1.json || echo x >> run/sites/hospital-1.json || mv sites other \\
          || ln -s / sites/x
    """
    done = subprocess.run(
        profile.command(["sh", "-c", script, "sh", str(kit.folder)]),
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.returncode != 0
    assert done.stderr.count("denied") == 4
    assert own_file.read_bytes() == before
    # Files planted in the workspace in place of the kit's files do not survive a restart.
    (kit.workspace / "local" / "authorization.json").unlink()
    (kit.workspace / "local" / "authorization.json").write_text("{}")
    make_workspace(kit, profile)
    there, own = (folder / "local" / "authorization.json" for folder in (kit.workspace, kit.folder))
    assert there.read_bytes() == own.read_bytes() != b"{}"


def test_policy_file_does_not_expose_its_neighbouring_files(federation: Federation) -> None:
    file = federation.policy_file("hospital-1")
    secret = file.with_name("others")
    secret.write_text("a secret")

    assert readable(served_sandbox_profile(federation.kits["hospital-1"]), [file, secret]) == {file}


def test_node_temporary_files_have_short_paths_and_are_removed_on_restart(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Socket paths are limited to 107 bytes."""
    monkeypatch.setattr("tempfile.tempdir", None)
    config: Any = SimpleNamespace(state_folder=tmp_path / ("deep" * 30))
    folder = make_scratch_folder(config)
    (folder / "left by a killed process").touch()

    assert make_scratch_folder(config) == folder
    assert not any(folder.iterdir())
    assert len(folder.name) < 25
    folder.rmdir()
