"""Root never follows, reads or executes a path that a less privileged user controls."""

import codecs
import fcntl
import json
import os
import pty
import pwd
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import termios
import tomllib
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import click
import pytest
from typer.main import get_command
from typer.testing import CliRunner

from collegium.cli import plugins
from collegium.cli.main import app
from collegium.common.cli.output import CommandError
from collegium.common.http.ca_bundle import CA_VARIABLE, CaBundleError, load_ssl_context
from collegium.common.machine import commands as machine
from collegium.common.machine.operations.commands import LocalCaller
from collegium.common.machine.units import render_paths_directive
from collegium.common.system import privileges
from collegium.common.system.privileges import (
    Account,
    UnsafePathError,
    become_owner,
    find_owner,
    require_root_only,
    switch_to_owner,
)
from collegium.common.system.setup import SystemSetupError
from collegium.verify.artifact_source import open_source
from collegium.verify.errors import ArtifactSourceError
from contracts.digests import sha256_digest
from contracts.versions import HUB_SETTINGS
from deploy.hub import backup, database_dump, folders
from deploy.node import setup as node_setup
from deploy.node import units
from orchestrator.cli import inputs
from orchestrator.cli.client import open_hub
from orchestrator.cli.system_users import find_service_user
from orchestrator.composition import open_artifacts
from orchestrator.settings import Settings, SettingsError, build_settings
from tier_global.daemon import start
from tier_global.daemon.start import NodePart
from tier_global.errors import SetupError
from tier_global.node.config import NodeConfig
from tier_local.cli import jobs as inner_cli
from tier_local.common.errors import InvalidInputError
from tier_local.learning.models import model_cache
from tier_local.nvflare.provisioning.hospital import HospitalSettings
from tier_local.nvflare.runners.environment import build_federation_environment

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give files away")

USER, OTHER = pwd.getpwnam("nobody"), pwd.getpwnam("daemon")
SECRET = "only-root-may-read-this"
NODE = f"""
address = "0x{"12" * 20}"
rpc_url = "http://127.0.0.1:9"
hub_url = "http://127.0.0.1:9"
allowed_bundles = ["0x{"ab" * 32}"]
"""
NETWORK = '[network]\nname = "north"\nenvironment = "production"\nadmin_kit = "a"\nsites = [{name = "one"}]\n'


@pytest.fixture
def root_folder(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A root-owned folder that others can enter, with a secret, a sticky folder and per-user folders."""
    # The interpreter may be in root's home, so code that runs as another user must be imported first.
    monkeypatch.setattr(privileges, "_require_installation", lambda _: None)
    codecs.lookup("utf-8-sig")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        write(folder / "secret", SECRET).chmod(0o600)
        make(folder / "roots")
        make(folder / "sticky").chmod(0o1777)
        make(folder / "users", USER)
        make(folder / "others", OTHER)
        yield folder


def make(folder: Path, user: pwd.struct_passwd | None = None) -> Path:
    folder.mkdir()
    folder.chmod(0o755)
    return chown(folder, user)


def write(file: Path, text: str = "", user: pwd.struct_passwd | None = None) -> Path:
    file.write_text(text)
    file.chmod(0o644)
    return chown(file, user)


def link(name: Path, target: Path, user: pwd.struct_passwd | None = USER) -> Path:
    name.symlink_to(target)
    return chown(name, user)


def chown(path: Path, user: pwd.struct_passwd | None) -> Path:
    if user is not None:
        os.lchown(path, user.pw_uid, user.pw_gid)
    return path


def with_mode(path: Path, mode: int) -> Path:
    path.chmod(mode)
    return path


def in_child(work: Callable[[], object]) -> object:
    """Run work that permanently drops privileges in a child process and return its JSON result."""
    reader, writer = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.write(writer, json.dumps(work()).encode())
        finally:
            os._exit(0)
    os.close(writer)
    with open(reader) as result:
        text = result.read()
    os.waitpid(pid, 0)
    return json.loads(text)


def hard_link(name: Path, target: Path) -> Path:
    name.hardlink_to(target)
    return name


USERS_PATHS: dict[str, Callable[[Path], Path]] = {
    "own file": lambda root_folder: write(root_folder / "roots/file", user=USER),
    "root's file in their folder": lambda root_folder: write(root_folder / "users/file"),
    "root's folder in their folder": lambda root_folder: write(make(root_folder / "users/inner") / "file"),
    "missing file": lambda root_folder: root_folder / "users/missing",
    "link to root's file": lambda root_folder: link(root_folder / "users/link", root_folder / "secret"),
    "link on the way": lambda root_folder: write(
        link(root_folder / "users/link", root_folder / "roots") / "file"
    ),
    "link in a sticky folder": lambda root_folder: link(root_folder / "sticky/link", root_folder / "roots"),
    "root's link to their folder": lambda root_folder: link(
        root_folder / "roots/link", root_folder / "users", None
    ),
    "out again by ..": lambda root_folder: root_folder / "users/../secret",
}
NOBODYS_PATHS: dict[str, Callable[[Path], Path]] = {
    "sticky folder": lambda root_folder: root_folder / "sticky",
    "missing in a sticky folder": lambda root_folder: root_folder / "sticky/missing",
    "hard link in a sticky folder": lambda root_folder: hard_link(
        root_folder / "sticky/link", root_folder / "secret"
    ),
    "writable file": lambda root_folder: with_mode(write(root_folder / "roots/file"), 0o666),
    "writable ancestor": lambda root_folder: write(
        make(with_mode(root_folder / "roots", 0o777) / "inner") / "file"
    ),
    "link to a third user": lambda root_folder: link(root_folder / "users/link", root_folder / "others"),
    ".. to a third user": lambda root_folder: root_folder / "users/../others",
    "file of a third user": lambda root_folder: write(root_folder / "users/file", user=OTHER),
    "loop": lambda root_folder: link(root_folder / "roots/loop", root_folder / "roots/loop", None),
}


@pytest.mark.parametrize("case", USERS_PATHS)
def test_root_becomes_the_user_who_controls_a_path_or_refuses_it(root_folder: Path, case: str) -> None:
    path = USERS_PATHS[case](root_folder)
    assert find_owner(path) == privileges.Account.lookup(USER.pw_uid)
    with pytest.raises(UnsafePathError):
        require_root_only(path)


@pytest.mark.parametrize("case", NOBODYS_PATHS)
def test_a_path_that_no_single_user_controls_is_refused(root_folder: Path, case: str) -> None:
    with pytest.raises(UnsafePathError):
        find_owner(NOBODYS_PATHS[case](root_folder))


def test_group_write_access_counts_unless_the_group_is_the_owners_own(root_folder: Path) -> None:
    require_root_only(with_mode(root_folder / "roots", 0o775))
    os.chown(root_folder / "roots", 0, OTHER.pw_gid)
    with pytest.raises(UnsafePathError):
        require_root_only(root_folder / "roots/file")


def test_roots_own_paths_are_accepted(root_folder: Path) -> None:
    own = make(root_folder / "sticky/own")
    for path in (
        own,
        own / "a/b",
        root_folder / "sticky/new",
        link(root_folder / "link", own, None),
        Path(os.devnull),
    ):
        require_root_only(path, recursive=True)
    assert find_owner(own) is None


def test_dropping_privileges_leaves_no_id_group_or_terminal_of_roots(root_folder: Path) -> None:
    def drop() -> object:
        become_owner(root_folder / "users")
        try:
            fcntl.ioctl(terminal, termios.TIOCSTI, b"x")
        except OSError:
            return [os.getresuid(), os.getresgid(), os.getgroups()]
        return "it can type into root's shell"

    def shell() -> object:
        os.setsid()
        fcntl.ioctl(terminal, termios.TIOCSCTTY, 0)
        os.setgroups([0])
        return in_child(drop)

    master, terminal = pty.openpty()
    with open(master), open(terminal):
        assert in_child(shell) == [[USER.pw_uid] * 3, [USER.pw_gid] * 3, [USER.pw_gid]]


def test_program_started_while_acting_as_a_user_cannot_become_root(root_folder: Path) -> None:
    with switch_to_owner(root_folder / "users"):
        status = subprocess.check_output(["/bin/cat", "/proc/self/status"], text=True)
    fields = {name: value.split() for name, _, value in (line.partition(":") for line in status.splitlines())}
    assert (fields["Uid"], fields["Gid"]) == ([str(USER.pw_uid)] * 4, [str(USER.pw_gid)] * 4)
    assert int(fields["CapPrm"][0], 16) == 0
    assert (os.getresuid(), os.getresgid()) == ((0, 0, 0), (0, 0, 0))


@pytest.mark.parametrize("kit", ["sticky", "roots", "others"])
def test_node_user_cannot_choose_the_server_user(root_folder: Path, kit: str) -> None:
    settings = write(
        root_folder / "users/node.toml", f'server_kit = "{root_folder / kit}"' + NODE + NETWORK, USER
    )
    with pytest.raises(SetupError) as refused:
        start.run_node(settings, [NodePart.SERVER], None)
    assert isinstance(refused.value.__cause__, UnsafePathError)
    with pytest.raises(UnsafePathError):
        node_setup.renew(settings)
    with pytest.raises(UnsafePathError):
        units.render_node_units(settings, with_server_kit(root_folder / kit), None)


def test_root_writes_audit_rows_as_the_services_user(root_folder: Path) -> None:
    settings = write(root_folder / "users/node.toml", user=USER)
    assert LocalCaller("node", settings, None).audit("renew", "started", None, None) == 1
    assert {each.stat().st_uid for each in settings.with_name("api").iterdir()} == {USER.pw_uid}


def with_server_kit(kit: Path) -> NodeConfig:
    return NodeConfig.model_validate(tomllib.loads(NODE + NETWORK) | {"server_kit": kit})


def test_server_runs_as_the_owner_of_its_kit(root_folder: Path) -> None:
    settings = write(root_folder / "users/node.toml", user=USER)
    given, linked = (
        make(root_folder / "users/server", OTHER),
        link(root_folder / "users/link", root_folder / "roots"),
    )
    for kit, user in ((given, OTHER), (linked, USER)):
        assert (
            f"User={user.pw_name}\n"
            in units.render_node_units(settings, with_server_kit(kit), None)["collegium-server.service"]
        )


def test_root_refuses_a_kit_containing_another_users_file(root_folder: Path) -> None:
    write(make(root_folder / "roots/local") / "resources.json", user=USER)
    with pytest.raises(UnsafePathError):
        become_owner(root_folder / "roots")


@pytest.mark.parametrize("character", ["\0", "\t", "\x0b"])
def test_path_cannot_inject_a_systemd_directive(character: str) -> None:
    with pytest.raises(SystemSetupError):
        render_paths_directive("InaccessiblePaths", [Path(f"/x{character}ExecStartPre=+/bin/evil")])


def test_changing_kit_owner_affects_only_the_previous_owners_files(root_folder: Path) -> None:
    kit = make(root_folder / "users/kit", USER)
    own = [kit, write(kit / "key", user=USER), link(kit / "link", root_folder / "secret")]
    hard_link(kit / "hard", root_folder / "secret")
    machine.chown_subfolder(root_folder / "users", Path("kit"), OTHER.pw_name)
    assert {path.lstat().st_uid for path in own} == {OTHER.pw_uid}
    link(root_folder / "users/federation", root_folder)
    with pytest.raises(NotADirectoryError):
        machine.chown_subfolder(root_folder / "users", Path("federation/roots"), OTHER.pw_name)
    assert (root_folder / "secret").stat().st_uid == (root_folder / "roots").stat().st_uid == 0


def test_init_rejects_a_folder_behind_a_users_symlink(root_folder: Path) -> None:
    for folder in (
        link(root_folder / "users/node", root_folder / "roots"),
        link(root_folder / "sticky/node", root_folder / "roots"),
    ):
        with pytest.raises(UnsafePathError):
            machine.make_folder(folder, USER.pw_name)
        with pytest.raises(UnsafePathError):
            folders.make_folder(folder, 0o700, Account.lookup(OTHER.pw_uid))
    assert (root_folder / "roots").stat().st_uid == 0


@pytest.mark.system
@pytest.mark.skipif(shutil.which("setfacl") is None, reason="needs the package acl")
def test_user_cannot_expose_root_files_to_the_site(root_folder: Path) -> None:
    records = link(root_folder / "users/records", with_mode(root_folder / "roots", 0o700))
    with pytest.raises(SystemSetupError):
        machine.grant_read_access(OTHER.pw_name, records, [])
    assert os.listxattr(root_folder / "roots") == []


def test_root_settings_cannot_name_a_user_controlled_path(root_folder: Path) -> None:
    users = root_folder / "users"
    text = f'name = "one"\nnetwork = "north"\nca_fingerprint = "{"ab" * 32}"\ndata_folder = "{users}"'
    for settings in (
        write(root_folder / "roots/hospital.toml", text),
        write(root_folder / "users/hospital.toml", text),
    ):
        with pytest.raises(InvalidInputError, match="runuser -u nobody"):
            HospitalSettings.read(settings)
    config = root_folder / "roots/hub.toml"
    with pytest.raises(SettingsError, match="artifact_folder"):
        build_settings({"artifact_folder": root_folder / "users"}, config)
    with pytest.raises(SettingsError, match="certificate_key_file"):
        build_settings({"user": USER.pw_name, "certificate_key_file": root_folder / "users/key"}, config)


def hub_settings(root_folder: Path, **values: object) -> Settings:
    return build_settings({"user": USER.pw_name, **values}, root_folder / "roots/hub.toml")


def test_backup_contains_only_files_the_hub_user_can_read(root_folder: Path) -> None:
    config, digest = write(root_folder / "roots/hub.toml"), sha256_digest(SECRET.encode())
    settings = hub_settings(
        root_folder,
        relayer_key_file=link(root_folder / "users/relayer", root_folder / "secret"),
        artifact_folder=root_folder / "users",
        state_folder=root_folder / "roots",
        database_url=f"sqlite:///{root_folder}/users/hub.sqlite3",
    )
    with pytest.raises(PermissionError):
        backup._read_keys(settings, config)
    link(make(root_folder / "users" / digest[2:4], USER) / digest[2:], root_folder / "secret")
    with pytest.raises(PermissionError):
        list(backup.read_artifact(find_service_user(settings), open_artifacts(settings), digest))

    with (
        switch_to_owner(root_folder / "users"),
        closing(sqlite3.connect(root_folder / "users/hub.sqlite3")) as database,
    ):
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (x); INSERT INTO t VALUES (7)")
    copy = with_mode(make(root_folder / "backup"), 0o700) / "copy"
    with database_dump.dump_database(settings) as dump:
        assert not list(settings.state_folder.glob(".*")), "a killed process would leave it behind"
        copy.write_bytes(dump.read())
    with closing(sqlite3.connect(copy)) as database:
        assert database.execute("SELECT x FROM t").fetchall() == [(7,)]
    (root_folder / "users/hub.sqlite3").unlink()
    link(root_folder / "users/hub.sqlite3", copy)
    with pytest.raises(CommandError), database_dump.dump_database(settings):
        pass


def test_root_does_not_send_a_secret_file_as_a_token(
    root_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = write(
        root_folder / "roots/hub.toml",
        f'schema = "{HUB_SETTINGS.tag}"\nuser = "{USER.pw_name}"\ntoken_folder = "{root_folder / "users"}"',
    )
    monkeypatch.setenv("COLLEGIUM_CONFIG", str(config))
    link(root_folder / "users/admin", root_folder / "secret")
    with pytest.raises(CommandError) as refused:
        open_hub()
    assert refused.value.code == "bad_token_file"


def test_root_refuses_a_users_path_on_the_command_line(root_folder: Path) -> None:
    theirs = str(link(root_folder / "users/link", root_folder / "secret"))
    job = ["node", "validate", "--adapter", os.devnull, "--out", theirs]
    for command in (
        ["hub", "restore", theirs],
        ["hub", "stop", "--config", theirs],
        ["node", "login", "--out", theirs],
        job,
    ):
        result = CliRunner().invoke(app, command)
        assert (result.exit_code, "runuser -u nobody" in result.stderr) == (2, True)


def test_root_refuses_a_users_path_within_a_text_option(
    root_folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs = link(root_folder / "users/link", root_folder / "secret")
    model = make(root_folder / "roots/model")
    write(model / "config.json", user=USER)
    monkeypatch.setenv(CA_VARIABLE, str(theirs))
    for use, error in (
        (
            lambda: model_cache.resolve_source(str(root_folder / "users"), root_folder / "roots/cache"),
            InvalidInputError,
        ),
        (lambda: model_cache.resolve_source(str(model), root_folder / "roots/cache"), InvalidInputError),
        (lambda: inner_cli.parse_named_files([f"new={theirs}"], "--compare"), InvalidInputError),
        (lambda: inputs.read_json_object(theirs), CommandError),
        (lambda: open_source(str(root_folder / "users")), ArtifactSourceError),
        (load_ssl_context, CaBundleError),
    ):
        with pytest.raises(error) as refused:
            use()
        assert isinstance(refused.value.__cause__, UnsafePathError)


def test_root_rejects_paths_through_another_process(root_folder: Path) -> None:
    # Its owner can make it root's, by running a setuid program, after root has checked the path.
    with (
        subprocess.Popen(
            ["/bin/cat"], stdin=subprocess.PIPE, cwd=root_folder / "roots", user=USER.pw_uid
        ) as process,
        pytest.raises(UnsafePathError),
    ):
        privileges.require_delegated(Path(f"/proc/{process.pid}/cwd"), privileges.Account.lookup(USER.pw_uid))
    require_root_only(Path(f"/proc/self/root{root_folder}/secret"))


def test_every_path_option_is_checked_or_opened_as_the_services_user() -> None:
    def exempt(name: str, command: click.Command | None) -> Iterator[str]:
        assert command is not None
        if isinstance(command, plugins._LazyCommand):
            command = plugins.load_command(name)
        for each in command.params:
            if isinstance(each.type, click.Path) and not isinstance(each.type, plugins._RootOnlyPath):
                yield f"{name} {each.name}"
        if isinstance(command, click.Group):
            context = click.Context(command)
            for inner in command.list_commands(context):
                yield from exempt(name or inner, command.get_command(context, inner))

    assert set(exempt("", get_command(app))) == {
        " profile",  # checked by `apply_profile`
        "hub config",  # checked by `HubMaintenance`
        *(f"node {name}" for name in ("config", "folder", "spec", "server_kit")),
        *(f"hospital {name}" for name in ("config", "folder", "data_folder", "model_cache", "path")),
        *("hospital old_state", "hub scratch"),
    }


def test_federation_processes_do_not_import_from_the_working_directory(root_folder: Path) -> None:
    write(root_folder / "users/planted.py", user=USER)
    environment = build_federation_environment(1, root_folder)
    done = subprocess.run(
        [sys.executable, "-m", "planted"], cwd=root_folder / "users", env=environment, check=False
    )
    assert done.returncode == 1
