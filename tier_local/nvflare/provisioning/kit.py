"""NVFlare startup kits: their identity, certificates and locked-down configuration.

A kit is a folder with `startup/` (certificate, key, server address), `local/` (what its holder permits) and,
at a site, `sites/NAME.json` (its `SiteFile`). The key is generated on the holder's machine and never leaves
it.
"""

import hashlib
import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path
from typing import Any, TypeVar

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
from cryptography.x509.oid import NameOID

from collegium.common.system.files import atomic_write
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import make_output_folder, read_input, read_user_text
from tier_local.nvflare.provisioning.job_folder import CONTROLLER_CLASS, EXECUTOR_CLASS
from tier_local.server.dispatcher import MAX_STANDING_JOBS
from tier_local.site.settings import SiteFile

_T = TypeVar("_T")

CONFIG_FOLDERS = ("startup", "local", "request")
"""The subfolders with a kit's keys, certificates and settings. The others are recreated when it starts."""
SITE_FILES_FOLDER = "sites"
NODE_NAME_MARKER = "@"
"""Occurs in every node's certificate name, and in no site's."""

_ADMIN_ROLE = "lead"
"""NVFlare's role for a job submitter, here the network's node."""
_RIGHTS = {
    "submit_job": "any",
    "manage_job": "n:submitter",
    "download_job": "n:submitter",
    "view": "any",
    "clone_job": "none",
    "operate": "none",
    "shell_commands": "none",
    "byoc": "none",
    "server-predeployed-flwr": "none",
}
"""The node's permissions. Nobody may submit code, run shell commands or stop a hospital's processes."""
_LOG_STREAMER = "site_log_streamer"
_LAUNCHER = "process_launcher"
_SCHEDULER_CLASS = "tier_local.nvflare.scheduler.InnerJobScheduler"
_DISPATCHER_CLASS = "tier_local.nvflare.dispatcher_rpc.DispatcherService"
_REQUEST_TIMEOUT_SECONDS = 45.0
"""Timeout of a site's task request, in case the response is lost; NVFlare's default is 300 s."""
_ADMIN_TIMEOUT_SECONDS = 5.0
"""How long the server waits for a site, such as a frozen one, at each step of starting a job."""
_SCHEDULE = {"min_schedule_interval": 1.0, "max_schedule_interval": 5.0, "max_schedule_count": 1000}
"""How often the server retries a job that is waiting for sites.

By default NVFlare backs off to ten minutes and gives up after ten attempts. Here the submitter decides when
to give up.
"""


class KitRole(StrEnum):
    """The role of a kit's holder in the federation."""

    SERVER = "server"
    SITE = "site"
    ADMIN = "admin"


_NODE_RENEWAL_HINT = "on the node's machine run `collegium node renew`"
RENEWAL_HINTS = {
    KitRole.SERVER: _NODE_RENEWAL_HINT,
    KitRole.ADMIN: _NODE_RENEWAL_HINT,
    KitRole.SITE: "at the hospital run `collegium hospital renew` with a new invite",
}
"""For each role, the instruction for renewing its certificate."""

_STARTUP_FILE = {
    KitRole.SERVER: "fed_server.json",
    KitRole.SITE: "fed_client.json",
    KitRole.ADMIN: "fed_admin.json",
}
_LAUNCHER_CLASS = {
    KitRole.SERVER: "tier_local.nvflare.launchers.ServerJobLauncher",
    KitRole.SITE: "tier_local.nvflare.launchers.SiteJobLauncher",
}
_CERTIFICATE = {KitRole.SERVER: "server", KitRole.SITE: "client", KitRole.ADMIN: "client"}


def read_certificate(path: Path) -> x509.Certificate:
    """Read a PEM certificate.

    Raises:
        InvalidInputError: The file is unreadable or is not a certificate.
    """
    try:
        return x509.load_pem_x509_certificate(read_input(path, "the certificate"))
    except ValueError as error:
        raise InvalidInputError(f"{path} is not a valid PEM certificate") from error


def get_subject(certificate: x509.Certificate, part: x509.ObjectIdentifier = NameOID.COMMON_NAME) -> str:
    """Return a part of a certificate's subject, or the empty string if it has none."""
    values = certificate.subject.get_attributes_for_oid(part)
    return str(values[0].value) if values else ""


def hash_certificate(certificate: x509.Certificate) -> str:
    """Return a certificate's SHA-256 fingerprint in hex."""
    return hashlib.sha256(certificate.public_bytes(Encoding.DER)).hexdigest()


def hash_public_key(certificate: x509.Certificate) -> str:
    """Return the SHA-256 of a certificate's public key in hex, as in its signing request."""
    key = certificate.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(key).hexdigest()


@dataclass(frozen=True)
class Kit:
    """An NVFlare startup kit on disk. `name` is the common name in its certificate."""

    folder: Path
    role: KitRole
    name: str

    @classmethod
    def load(cls, folder: Path) -> "Kit":
        """Identify the NVFlare startup kit in `folder`: its role, and the name in its certificate.

        The certificate's validity is not checked.

        Raises:
            InvalidInputError: The folder is not a kit, or its certificate is unreadable.
        """
        role = next(
            (role for role, file in _STARTUP_FILE.items() if (folder / "startup" / file).is_file()), None
        )
        if role is None:
            raise InvalidInputError(
                f"{folder} is not a startup kit; `collegium node init` creates a network's kits"
            )
        kit = cls(folder.resolve(), role, "")
        return replace(kit, name=get_subject(kit.certificate()))

    def certificate(self) -> x509.Certificate:
        """Read the TLS certificate of the server, site or admin that this startup kit belongs to.

        Raises:
            InvalidInputError: It is missing or invalid.
        """
        return read_certificate(self.certificate_file)

    def read_key_fingerprint(self) -> str:
        """Return the SHA-256 of the certified key, as the member list has it."""
        return hash_public_key(self.certificate())

    def read_expiry_unix_s(self) -> int:
        """Return when the kit's certificate expires."""
        return int(self.certificate().not_valid_after_utc.timestamp())

    def has_matching_key(self) -> bool:
        """Return whether the kit's private key belongs to its certificate.

        Raises:
            InvalidInputError: Either is missing or invalid.
        """
        try:
            key = load_pem_private_key(read_input(self.key_file, "the key"), password=None)
        except ValueError as error:
            raise InvalidInputError(f"{self.key_file} is not a valid private key") from error
        return key.public_key() == self.certificate().public_key()

    @property
    def certificate_file(self) -> Path:
        """The path of the TLS certificate in this startup kit."""
        return self.folder / "startup" / f"{_CERTIFICATE[self.role]}.crt"

    @property
    def key_file(self) -> Path:
        """The path of the TLS private key in this startup kit."""
        return self.folder / "startup" / f"{_CERTIFICATE[self.role]}.key"

    @property
    def root_certificate_file(self) -> Path:
        """The certificate of the network's CA."""
        return self.folder / "startup" / "rootCA.pem"

    @property
    def site_files_folder(self) -> Path:
        """The folder in this startup kit from which a site's job processes read their local settings."""
        return self.folder / SITE_FILES_FOLDER

    @property
    def workspace(self) -> Path:
        """The folder to which the kit's processes write."""
        return self.folder / "run"

    @property
    def startup_file_name(self) -> str:
        """The name of NVFlare's connection settings file in `startup/`."""
        return _STARTUP_FILE[self.role]

    def server_address(self) -> tuple[str, int]:
        """Return the host and port of the federation's server.

        Raises:
            InvalidInputError: The kit's startup file is malformed.
        """

        def address(startup: Any) -> tuple[str, int]:
            if self.role is KitRole.ADMIN:
                return str(startup["admin"]["host"]), int(startup["admin"]["port"])
            host, _, port = startup["servers"][0]["service"]["target"].rpartition(":")
            return host, int(port)

        return self._read_startup_file(address)

    @property
    def server_name(self) -> str:
        """The common name in the server's certificate.

        Raises:
            InvalidInputError: The kit's startup file is malformed.
        """
        if self.role is KitRole.SERVER:
            return self.name
        return self._read_startup_file(lambda startup: str(startup["servers"][0]["identity"]))

    def _read_startup_file(self, find: Callable[[Any], _T]) -> _T:
        try:
            return find(json.loads((self.folder / "startup" / self.startup_file_name).read_bytes()))
        except (OSError, ValueError, KeyError, IndexError, TypeError) as error:
            raise InvalidInputError(
                f"kit {self.folder}: {self.startup_file_name} does not name the server"
            ) from error

    def write_local_config(self) -> None:
        """Overwrite the kit's NVFlare settings in `local/` with Collegium's locked-down ones.

        They allow only Collegium's classes, forbid job code and shell commands, and require mutual TLS
        between local processes. A server or site gets the patched job launcher, and a site does not stream
        its logs.
        """
        _write_json(self.folder / "local" / "authorization.json", _AUTHORIZATION)
        _write_json(self.folder / "local" / "comm_config.json", _COMM_CONFIG)
        if self.role is not KitRole.ADMIN:
            _write_json(self.folder / "local" / "resources.json", self._build_resources())

    def update_storage_paths(self) -> None:
        """Point a server's job storage at the kit's current folder, as NVFlare needs absolute paths."""
        if self.role is KitRole.SERVER:
            file = self.folder / "local" / "resources.json"
            _write_json(
                file, self._with_local_storage(json.loads(read_user_text(file, "the server's settings")))
            )

    def write_site_file(self, site: SiteFile) -> None:
        """Store a site's local settings in the kit, where its job processes read them."""
        make_output_folder(self.site_files_folder)
        site.write(self.site_files_folder / f"{site.site}.json")

    def _build_resources(self) -> dict[str, Any]:
        defaults = self.folder / "local" / "resources.json.default"
        resources: dict[str, Any] = json.loads(defaults.read_bytes())
        for component in resources["components"]:
            if component["id"] == _LAUNCHER:
                component["path"] = _LAUNCHER_CLASS[self.role]
            elif component["id"] == "job_scheduler":
                component["path"] = _SCHEDULER_CLASS
                component["args"] |= _SCHEDULE | {"max_jobs": MAX_STANDING_JOBS}
        if self.role is KitRole.SERVER:
            resources["class_allow_list"] = [CONTROLLER_CLASS]
            resources["servers"][0]["admin_timeout"] = _ADMIN_TIMEOUT_SECONDS
            resources["components"].append({"id": "dispatcher", "path": _DISPATCHER_CLASS, "args": {}})
            return self._with_local_storage(resources)
        resources["class_allow_list"] = [EXECUTOR_CLASS]
        resources["client"]["communication_timeout"] = _REQUEST_TIMEOUT_SECONDS
        # Keep logs at the hospital: by default NVFlare streams errors to the server.
        resources["allow_log_streaming"] = False
        resources["components"] = [c for c in resources["components"] if c["id"] != _LOG_STREAMER]
        return resources

    def _with_local_storage(self, resources: dict[str, Any]) -> dict[str, Any]:
        """Move storage into the kit. NVFlare defaults to a temporary folder that all servers share."""
        snapshots = resources["snapshot_persistor"]["args"]["storage"]["args"]
        snapshots["root_dir"] = str(self.workspace / "snapshots")
        for component in resources["components"]:
            if component["id"] == "job_manager":
                component["args"]["uri_root"] = str(self.workspace / "jobs")
        return resources


_COMM_CONFIG = {
    "allow_adhoc_conns": False,
    # Job processes connect to their parent on localhost. Without mTLS any local user could connect under any
    # name.
    "internal": {"scheme": "tcp", "resources": {"host": "localhost", "connection_security": "mtls"}},
}
_AUTHORIZATION = {"format_version": "1.0", "permissions": {_ADMIN_ROLE: _RIGHTS}}


def _write_json(path: Path, value: object) -> None:
    atomic_write(path, (json.dumps(value, indent=2, sort_keys=True) + "\n").encode())
