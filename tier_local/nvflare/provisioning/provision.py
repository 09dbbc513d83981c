"""Distributed provisioning of a federation, in which every participant generates its own key.

1. The network's operator creates the CA (`create_ca`).
2. A participant creates a key and a signing request (`create_request`).
3. The operator signs the request (`sign_request`).
4. The participant builds its kit from the signed file (`install_kit`).

A hospital's request and the signed file travel through the network's server (see `invites`).

The work is done by NVFlare's `nvflare cert` and `nvflare package` commands.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from io import BytesIO
from pathlib import Path
from site import getuserbase
from typing import Any

from pydantic import BaseModel, ConfigDict

from collegium.common.system import forking
from collegium.common.system.files import atomic_write, staging_folder
from tier_local.common.errors import InvalidInputError
from tier_local.common.network import RESERVED_SITE_NAMES, SITE_NAME_PATTERN
from tier_local.nvflare.provisioning.kit import NODE_NAME_MARKER, Kit, KitRole
from tier_local.nvflare.provisioning.members import edit_members, find_members_folder

_NVFLARE_TIMEOUT_S = 120.0

CERTIFICATE_VALIDITY_DAYS = 360
REQUEST_FOLDER = "request"
"""Subfolder of a kit that holds its signing request and the matching key."""
CA_VALIDITY_DAYS = 3650

_PROFILE_FILE = "project_profile.yaml"
_CA_FILE = "ca.json"
_SIGNED_FILE = "certificate.signed.zip"
_REQUEST_FILE = "request.json"
_KIND = {KitRole.SERVER: "server", KitRole.SITE: "client", KitRole.ADMIN: "admin"}
_ROLE = {"server": KitRole.SERVER, "site": KitRole.SITE, "user": KitRole.ADMIN}
_MAX_REQUEST_BYTES = 1 << 20


class SigningRequest(BaseModel):
    """The identity and key fingerprint that a certificate signing request claims."""

    model_config = ConfigDict(frozen=True, extra="ignore")

    name: str
    kind: str
    public_key_sha256: str

    @property
    def role(self) -> KitRole:
        """The role that the certificate is requested for: server, site or admin."""
        return _ROLE[self.kind]


def create_ca(folder: Path, network: str, server_host: str, server_port: int) -> None:
    """Create a network's certificate authority: write its private key and root certificate to `folder`.

    Args:
        folder: Where to create it; must not exist.
        network: The network's name.
        server_host: The host name at which sites will reach the server.
        server_port: The server's port.

    Raises:
        InvalidInputError: The folder exists, or NVFlare rejects the name or address.
    """
    if folder.exists():
        raise InvalidInputError(f"{folder} already holds a CA")
    profile = {
        "name": _project_name(network),
        "scheme": "tcp",
        "connection_security": "mtls",
        "server": {"host": server_host, "fed_learn_port": server_port, "admin_port": server_port},
    }
    with staging_folder(folder) as staging:
        (staging / _PROFILE_FILE).write_text(json.dumps(profile, indent=2) + "\n")
        options = ("--profile", staging / _PROFILE_FILE, "--valid-days", CA_VALIDITY_DAYS, "-o", staging)
        _run_nvflare(staging, "cert", "init", *options)
        staging.rename(folder)


def read_server_address(ca_folder: Path) -> tuple[str, int]:
    """Return the server's host and port from a CA folder. Raises `InvalidInputError` if it is not one."""
    try:
        server = json.loads((ca_folder / _PROFILE_FILE).read_bytes())["server"]
        return server["host"], server["fed_learn_port"]
    except (OSError, ValueError, KeyError) as error:
        raise _missing_ca_error(ca_folder) from error


def read_ca_fingerprint(ca_folder: Path) -> str:
    """Return the SHA-256 fingerprint of the CA in a folder.

    Raises:
        InvalidInputError: The folder holds no CA.
    """
    try:
        return str(json.loads((ca_folder / _CA_FILE).read_bytes())["rootCA_fingerprint"])
    except (OSError, ValueError, KeyError) as error:
        raise _missing_ca_error(ca_folder) from error


def create_request(
    kit: Path, network: str, name: str, role: KitRole, server_port: int | None = None
) -> bytes:
    """Create a private key and a certificate signing request, and return the request.

    An earlier request and its key are replaced; this is how a certificate is renewed.

    Args:
        kit: The kit's folder. Its `REQUEST_FOLDER` receives the request and the key, which stays there.
        network: The network's name.
        name: The participant's name. For the server, the host name at which sites reach it.
        role: The participant's role.
        server_port: The port to listen on; only for the server.

    Raises:
        InvalidInputError: A name is invalid.
    """
    if role is KitRole.SITE:
        check_site_name(name)
    folder, network = kit / REQUEST_FOLDER, _project_name(network)
    participant: dict[str, Any] = {"name": name, "org": network, "type": _KIND[role]}
    if role is KitRole.ADMIN:
        participant["role"] = "lead"
    if role is KitRole.SERVER:
        participant |= {"fed_learn_port": server_port, "admin_port": server_port}
    with staging_folder(folder) as staging:
        participant_file = staging / "participant.yaml"
        participant_file.write_text(json.dumps({"name": network, "participants": [participant]}) + "\n")
        options = ("--participant", participant_file, "--out", staging, "--force")
        output = _run_nvflare(staging, "cert", "request", *options)
        shutil.rmtree(folder, ignore_errors=True)
        staging.rename(folder)
    return (folder / Path(output["request_zip"]).name).read_bytes()


def read_request(request: bytes) -> SigningRequest:
    """Read the name, role and key fingerprint in a certificate signing request, without verifying them.

    Raises:
        InvalidInputError: The file is not a signing request.
    """
    try:
        with zipfile.ZipFile(BytesIO(request)) as archive, archive.open(_REQUEST_FILE) as file:
            return SigningRequest.model_validate_json(file.read(_MAX_REQUEST_BYTES))
    except Exception as error:  # zipfile lets each decompressor's own errors through.
        raise InvalidInputError("the hospital's signing request is malformed") from error


def sign_request(ca_folder: Path, request: bytes, name: str, members_folder: Path | None = None) -> bytes:
    """Verify a signing request, sign it with the CA, and return the content of the signed file.

    The key replaces the participant's previous one in the member list, which the server then refuses.

    Args:
        ca_folder: The CA's folder.
        request: The participant's request. The caller must know that it is authentic.
        name: The name that the request must have. It also determines the permitted role.
        members_folder: The folder of the member list, if it is not next to the CA's.

    Raises:
        InvalidInputError: The name or role does not match, or NVFlare rejects the request.
    """
    claimed = read_request(request)
    if claimed.name != name or claimed.role is not _role_for_name(name, ca_folder):
        raise InvalidInputError(f"the request is for the {claimed.role} {claimed.name}, not {name}")
    with tempfile.TemporaryDirectory() as scratch:
        request_file, signed_file = Path(scratch, "request.zip"), Path(scratch, _SIGNED_FILE)
        request_file.write_bytes(request)
        _run_nvflare(
            ca_folder,
            *("cert", "approve", request_file, "--ca-dir", ca_folder, "--out", signed_file, "--force"),
            *("--profile", ca_folder / _PROFILE_FILE, "--valid-days", CERTIFICATE_VALIDITY_DAYS),
        )
        signed = signed_file.read_bytes()
    with edit_members(members_folder or find_members_folder(ca_folder)) as members:
        members[name] = normalize_fingerprint(claimed.public_key_sha256)
    return signed


def _role_for_name(name: str, ca_folder: Path) -> KitRole:
    """Derive the role from a name: the server's is its host, and a node's contains `@`."""
    if name == read_server_address(ca_folder)[0]:
        return KitRole.SERVER
    if NODE_NAME_MARKER in name:
        return KitRole.ADMIN
    check_site_name(name)
    return KitRole.SITE


def check_site_name(name: str) -> None:
    """Raise `InvalidInputError` if `name` is malformed or reserved as a site name."""
    if re.fullmatch(SITE_NAME_PATTERN, name) is None or name in RESERVED_SITE_NAMES:
        raise InvalidInputError(
            f"a site cannot be named {name!r}: use at most 40 lowercase letters, digits and '-'"
        )


def install_kit(kit_folder: Path, signed: bytes, ca_fingerprint: str) -> Kit:
    """Verify a signed certificate, and build an NVFlare startup kit from it or renew an existing one.

    A new kit gets Collegium's locked-down NVFlare settings. In an existing one, the key and the certificate
    are replaced.

    Args:
        kit_folder: The kit to create or renew, which holds the request and its private key.
        signed: The result of `sign_request`.
        ca_fingerprint: The CA's expected fingerprint.

    Raises:
        InvalidInputError: The file was signed by another CA, for another request, or for another role than
            the existing kit's.
    """
    with staging_folder(kit_folder / "startup") as scratch:
        (scratch / _SIGNED_FILE).write_bytes(signed)
        staging = _run_nvflare(
            kit_folder / REQUEST_FOLDER,
            *("package", scratch / _SIGNED_FILE, "--request-dir", kit_folder / REQUEST_FOLDER),
            *("--workspace", scratch, "--fingerprint", _format_fingerprint(ca_fingerprint)),
        )
        packaged = Kit.load(Path(staging["output_dir"]))
        packaged.key_file.chmod(0o600)
        if (kit_folder / "startup").exists():
            _replace_credentials(Kit.load(kit_folder), packaged)
        else:
            packaged.write_local_config()
            # Move `startup` last, so that a usable kit never exists with NVFlare's default permissions.
            for part in sorted(packaged.folder.iterdir(), key=lambda part: part.name == "startup"):
                shutil.rmtree(kit_folder / part.name, ignore_errors=True)
                part.replace(kit_folder / part.name)
    kit = Kit.load(kit_folder)
    kit.update_storage_paths()
    return kit


def issue_kit(
    ca_folder: Path, network: str, name: str, kit_folder: Path, members_folder: Path | None = None
) -> Kit:
    """Create or renew a startup kit with a new key and certificate, on the machine that holds the CA.

    Args:
        ca_folder: The CA's folder.
        network: The network's name.
        name: The participant's name, which determines its role.
        kit_folder: The kit to create or renew.
        members_folder: The folder of the member list, if it is not next to the CA's.

    Raises:
        InvalidInputError: The name is invalid, or the folder holds no CA.
    """
    role, port = _role_for_name(name, ca_folder), read_server_address(ca_folder)[1]
    request = create_request(kit_folder, network, name, role, port)
    signed = sign_request(ca_folder, request, name, members_folder)
    return install_kit(kit_folder, signed, read_ca_fingerprint(ca_folder))


def build_admin_name(network: str) -> str:
    """Return the name in the NVFlare admin certificate with which a network's node submits jobs."""
    return f"node{NODE_NAME_MARKER}{_project_name(network).replace('_', '-')}.local"


def _project_name(network: str) -> str:
    """Convert a network's name to a valid NVFlare project name."""
    return re.sub(r"[^a-z0-9]+", "_", network.lower()).strip("_")[:40] or "network"


def _missing_ca_error(folder: Path) -> InvalidInputError:
    return InvalidInputError(f"the network's CA is not in {folder}: restore it, or set ca_folder")


def _format_fingerprint(fingerprint: str) -> str:
    return "SHA256:" + ":".join(re.findall("..", normalize_fingerprint(fingerprint).upper()))


def _replace_credentials(old: Kit, new: Kit) -> None:
    if new.role is not old.role:
        raise InvalidInputError(
            f"{old.folder} is the kit of a {old.role}, but the certificate is for a {new.role}"
        )
    # Replace the key first. A process that starts in between reports a mismatched pair.
    atomic_write(old.key_file, new.key_file.read_bytes(), is_private=True)
    atomic_write(old.certificate_file, new.certificate_file.read_bytes())


def _run_nvflare(home: Path, *arguments: object) -> dict[str, Any]:
    """Run an `nvflare` command and return its JSON result. NVFlare's audit records go to `home`."""
    # PYTHONUSERBASE keeps Python's user site-packages from moving to `home` along with HOME.
    environment = os.environ | {"HOME": str(home.resolve()), "PYTHONUSERBASE": getuserbase()}
    command = [sys.executable, "-P", "-m", "nvflare.cli", "--format", "json", *map(str, arguments)]
    try:
        done = forking.run(command, _NVFLARE_TIMEOUT_S, env=environment, stderr=subprocess.PIPE)
    except subprocess.TimeoutExpired as error:
        raise InvalidInputError(f"nvflare {arguments[0]} timed out; run the command again") from error
    try:
        output = json.loads(done.stdout.strip().splitlines()[-1])
    except (ValueError, IndexError) as error:
        cause = done.stderr.decode(errors="replace").strip()[-300:]
        raise InvalidInputError(f"nvflare {arguments[0]} failed: {cause}") from error
    if done.returncode != 0 or output.get("status") != "ok":
        raise InvalidInputError(f"nvflare {arguments[0]}: {output.get('message', 'refused')}")
    data: dict[str, Any] = output["data"]
    return data


def normalize_fingerprint(fingerprint: str) -> str:
    """Return a SHA-256 fingerprint as 64 lowercase hex digits."""
    return fingerprint.lower().removeprefix("sha256:").replace(":", "")
