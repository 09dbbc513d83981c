"""Provisioning of a network's federation, distributed: every participant makes its own key.

The network's coordinator holds the authority (``create_ca``). A participant makes a key and a request
(``create_request``), which the coordinator approves (``sign_request``); with the answer the participant makes its kit
(``install_kit``). Only requests and answers travel. At both borders a fingerprint is compared that came by
another way, over the telephone say: the requester's key at the coordinator, the authority's certificate at
the participant.

All of it is NVFlare's own (``nvflare cert`` and ``nvflare package``), run as commands.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from site import getuserbase
from typing import Any

from pydantic import BaseModel, ConfigDict, ValidationError

from tier_local.errors import InvalidInputError
from tier_local.files import make_output_folder
from tier_local.network import RESERVED_SITE_NAMES, SITE_NAME_PATTERN
from tier_local.provisioning.kit import NODE_NAME_MARKER, Kit, Role

_NVFLARE_TIMEOUT_S = 120.0

CERTIFICATE_VALIDITY_DAYS = 360
REQUEST_FOLDER = "request"
"""Where in a kit lies what its certificate was asked for with."""
SIGNED_SUFFIX = ".signed.zip"
SIGNED_FILE = "answer" + SIGNED_SUFFIX
CA_VALIDITY_DAYS = 3650

_PROFILE_FILE = "project_profile.yaml"
_CA_FILE = "ca.json"
_REQUEST_FILE = "request.json"
_KIND = {Role.SERVER: "server", Role.SITE: "client", Role.ADMIN: "admin"}
_ROLE = {"server": Role.SERVER, "site": Role.SITE, "user": Role.ADMIN}
_MAX_REQUEST_BYTES = 1 << 20


@dataclass(frozen=True)
class CertificateAuthority:
    """Who vouches for the participants of one network: a folder that only the coordinator has."""

    folder: Path
    fingerprint: str
    """SHA-256 of its certificate; participants compare it when they install their kits."""


class SigningRequest(BaseModel):
    """What a request says about who made it."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    project: str
    name: str
    kind: str
    public_key_sha256: str

    @property
    def role(self) -> Role:
        """What the requester wants to be."""
        return _ROLE[self.kind]


def create_ca(folder: Path, network: str, server_host: str, server_port: int) -> CertificateAuthority:
    """Make the authority of a network whose server will listen at this address.

    Raises:
        InvalidInputError: there is one already, or NVFlare does not take a name or the address.
    """
    if folder.exists():
        raise InvalidInputError(f"{folder} holds an authority already")
    profile = {
        "name": _project_name(network),
        "scheme": "tcp",
        "connection_security": "mtls",
        "server": {"host": server_host, "fed_learn_port": server_port, "admin_port": server_port},
    }
    with _staging_folder(folder) as staging:
        (staging / _PROFILE_FILE).write_text(json.dumps(profile, indent=2) + "\n")
        _run_nvflare(
            staging,
            *("cert", "init", "--profile", str(staging / _PROFILE_FILE), "-o", str(staging)),
            *("--valid-days", str(CA_VALIDITY_DAYS)),
        )
        staging.rename(folder)
    return CertificateAuthority(folder, read_ca_fingerprint(folder))


def read_server_address(ca_folder: Path) -> tuple[str, int]:
    """Host and port of the server of this authority's network. Raises InvalidInputError where there is none."""
    try:
        server = json.loads((ca_folder / _PROFILE_FILE).read_bytes())["server"]
        return server["host"], server["fed_learn_port"]
    except (OSError, ValueError, KeyError) as error:
        raise _missing_ca_error(ca_folder) from error


def read_ca_fingerprint(ca_folder: Path) -> str:
    """The fingerprint of the authority in this folder.

    Raises:
        InvalidInputError: there is none.
    """
    try:
        return str(json.loads((ca_folder / _CA_FILE).read_bytes())["rootCA_fingerprint"])
    except (OSError, ValueError, KeyError) as error:
        raise _missing_ca_error(ca_folder) from error


def create_request(folder: Path, network: str, name: str, role: Role, server_port: int | None = None) -> Path:
    """Make a key and a request in ``folder``; the key stays there. Returns the request's file.

    The server's name is the host name under which the sites reach it. A request that lies there already
    is made anew, with a new key: this is how a certificate is renewed.

    Raises:
        InvalidInputError: one of the names is not taken.
    """
    if role is Role.SITE:
        check_site_name(name)
    network = _project_name(network)
    participant: dict[str, Any] = {"name": name, "org": network, "type": _KIND[role]}
    if role is Role.ADMIN:
        participant["role"] = "lead"
    if role is Role.SERVER:
        participant |= {"fed_learn_port": server_port, "admin_port": server_port}
    with _staging_folder(folder) as staging:
        participant_file = staging / "participant.yaml"
        participant_file.write_text(json.dumps({"name": network, "participants": [participant]}) + "\n")
        output = _run_nvflare(
            staging,
            "cert",
            "request",
            "--participant",
            str(participant_file),
            "--out",
            str(staging),
            "--force",
        )
        shutil.rmtree(folder, ignore_errors=True)
        staging.rename(folder)
    return folder / Path(output["request_zip"]).name


def read_request(request_file: Path) -> SigningRequest:
    """What a request says.

    Raises:
        InvalidInputError: it is none.
    """
    try:
        with zipfile.ZipFile(request_file) as archive, archive.open(_REQUEST_FILE) as file:
            return SigningRequest.model_validate_json(file.read(_MAX_REQUEST_BYTES))
    except (OSError, KeyError, zipfile.BadZipFile, ValidationError) as error:
        raise InvalidInputError(f"{request_file} is no file that `collegium hospital init` made") from error


def sign_request(
    ca_folder: Path,
    request_file: Path,
    name: str,
    key_fingerprint: str,
    signed_file: Path,
    days: int = CERTIFICATE_VALIDITY_DAYS,
) -> Path:
    """Sign the request of the participant with this name, whose key has the fingerprint that it told.

    Returns the answer's file.

    Raises:
        InvalidInputError: the request is for another name, or to be what only another may be; the key is another one;
            or NVFlare refuses the request.
    """
    if not signed_file.name.endswith(SIGNED_SUFFIX):
        raise InvalidInputError(f"{signed_file}: NVFlare wants the answer's name to end with {SIGNED_SUFFIX}")
    signing_request = read_request(request_file)
    if signing_request.name != name or signing_request.role is not _role_for_name(name, ca_folder):
        raise InvalidInputError(
            f"{request_file} asks to be the {signing_request.role} {signing_request.name}, not {name}"
        )
    if _normalize_fingerprint(key_fingerprint) != _normalize_fingerprint(signing_request.public_key_sha256):
        raise InvalidInputError(
            f"the key in {request_file} has the fingerprint {signing_request.public_key_sha256}, "
            f"not {key_fingerprint}; ask the requester again"
        )
    _run_nvflare(
        ca_folder,
        *("cert", "approve", str(request_file), "--ca-dir", str(ca_folder), "--out", str(signed_file)),
        *("--profile", str(ca_folder / _PROFILE_FILE), "--valid-days", str(days), "--force"),
    )
    return signed_file


def _role_for_name(name: str, ca_folder: Path) -> Role:
    """What a participant with this name is: the server is called like its host, a node like an address.

    Raises:
        InvalidInputError: nobody may have this name, or there is no authority in the folder.
    """
    if name == read_server_address(ca_folder)[0]:
        return Role.SERVER
    if NODE_NAME_MARKER in name:
        return Role.ADMIN
    check_site_name(name)
    return Role.SITE


def check_site_name(name: str) -> None:
    """Raise InvalidInputError where no hospital may have this name."""
    if re.fullmatch(SITE_NAME_PATTERN, name) is None or name in RESERVED_SITE_NAMES:
        raise InvalidInputError(f"a site cannot be named {name!r}: small letters, digits and '-', at most 40")


def install_kit(request_folder: Path, signed_file: Path, ca_fingerprint: str, kit_folder: Path) -> Kit:
    """Make the kit from the answer and the key that lies in ``request_folder``, or renew it.

    A kit that is there keeps all but its certificate and key.

    Raises:
        InvalidInputError: the answer is by another authority, or not to this request.
    """
    with _staging_folder(kit_folder / "startup") as scratch:
        staging = _run_nvflare(
            request_folder,
            *("package", str(signed_file), "--request-dir", str(request_folder)),
            *("--workspace", str(scratch), "--fingerprint", _format_fingerprint(ca_fingerprint)),
        )
        packaged = Kit.load(Path(staging["output_dir"]))
        packaged.key_file.chmod(0o600)
        if (kit_folder / "startup").exists():
            _replace_credentials(packaged.folder, kit_folder)
        else:
            packaged.write_local_config()
            # The folder that makes it a kit comes last: none is ever there with NVFlare's own permissions.
            for part in sorted(packaged.folder.iterdir(), key=lambda part: part.name == "startup"):
                shutil.rmtree(kit_folder / part.name, ignore_errors=True)
                part.replace(kit_folder / part.name)
    kit = Kit.load(kit_folder)
    kit.update_storage_paths()
    return kit


def issue_kit(ca_folder: Path, network: str, name: str, kit_folder: Path) -> Kit:
    """Make or renew the kit of a participant on the authority's own machine. Raises InvalidInputError."""
    requested = kit_folder / REQUEST_FOLDER
    signing_request = create_request(
        requested, network, name, _role_for_name(name, ca_folder), read_server_address(ca_folder)[1]
    )
    signed = sign_request(
        ca_folder,
        signing_request,
        name,
        read_request(signing_request).public_key_sha256,
        requested / SIGNED_FILE,
    )
    return install_kit(requested, signed, read_ca_fingerprint(ca_folder), kit_folder)


@dataclass(frozen=True)
class LocalFederation:
    """All of a federation on one machine: its authority, and the kits by their holders' names."""

    ca_folder: CertificateAuthority
    kits: dict[str, Kit]


def provision_locally(
    folder: Path, network: str, host: str, port: int, sites: Sequence[str]
) -> LocalFederation:
    """Make the kits of a server, of sites and of a node, each as its holder would.

    Raises:
        InvalidInputError: there is an authority already, or NVFlare does not take a name or the address.
    """
    ca_folder = create_ca(folder / "authority", network, host, port)
    folder_names = {host: Role.SERVER, **{site: site for site in sites}, admin_name(network): Role.ADMIN}
    kits = {
        name: issue_kit(ca_folder.folder, network, name, folder / folder_name)
        for name, folder_name in folder_names.items()
    }
    return LocalFederation(ca_folder, kits)


def admin_name(network: str) -> str:
    """The node's name in its network's federation."""
    return f"node{NODE_NAME_MARKER}{_project_name(network).replace('_', '-')}.local"


@contextmanager
def _staging_folder(folder: Path) -> Iterator[Path]:
    """A private folder that can take the place of ``folder`` in one step; else it is removed."""
    make_output_folder(folder.parent)
    staging = folder.with_name(f".{folder.name}.new").absolute()
    # What a killed process left.
    shutil.rmtree(staging, ignore_errors=True)
    staging.mkdir(mode=0o700)
    try:
        yield staging
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def _project_name(network: str) -> str:
    """A network's name as NVFlare takes it."""
    return re.sub(r"[^a-z0-9]+", "_", network.lower()).strip("_")[:40]


def _missing_ca_error(folder: Path) -> InvalidInputError:
    return InvalidInputError(f"the network's authority is not in {folder}: bring it back, or set ca_folder")


def _format_fingerprint(fingerprint: str) -> str:
    return "SHA256:" + ":".join(re.findall("..", _normalize_fingerprint(fingerprint).upper()))


def _replace_credentials(packaged: Path, kit_folder: Path) -> None:
    new, old = Kit.load(packaged), Kit.load(kit_folder)
    if new.role is not old.role:
        raise InvalidInputError(f"{kit_folder} is the kit of a {old.role}, the answer is for a {new.role}")
    # The key first: a process that starts in between finds a pair that does not match, and says so.
    for source, target in ((new.key_file, old.key_file), (new.certificate_file, old.certificate_file)):
        temporary = target.with_name(f".{target.name}.new")
        shutil.copy2(source, temporary)
        temporary.replace(target)


def _run_nvflare(home: Path, *arguments: str) -> dict[str, Any]:
    """Run an ``nvflare`` command; what it says it made. Its record of what was signed goes to ``home``."""
    # PYTHONUSERBASE keeps Python's user site-packages from moving to `home` along with HOME.
    environment = os.environ | {"HOME": str(home.resolve()), "PYTHONUSERBASE": getuserbase()}
    try:
        done = subprocess.run(
            [sys.executable, "-P", "-m", "nvflare.cli", "--format", "json", *arguments],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=_NVFLARE_TIMEOUT_S,
            check=False,
        )
    except subprocess.TimeoutExpired as error:
        raise InvalidInputError(f"nvflare {arguments[0]} timed out; run the command again") from error
    try:
        output = json.loads(done.stdout.strip().splitlines()[-1])
    except (ValueError, IndexError) as error:
        raise InvalidInputError(f"nvflare {arguments[0]} failed: {done.stderr.strip()[-300:]}") from error
    if done.returncode != 0 or output.get("status") != "ok":
        raise InvalidInputError(f"nvflare {arguments[0]}: {output.get('message', 'refused')}")
    data: dict[str, Any] = output["data"]
    return data


def _normalize_fingerprint(fingerprint: str) -> str:
    return fingerprint.lower().removeprefix("sha256:").replace(":", "")
