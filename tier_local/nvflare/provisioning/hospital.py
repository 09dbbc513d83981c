"""Set-up of a hospital's machine: settings, default policy, signing request and kit."""

import os
from collections.abc import Callable, Mapping
from glob import glob
from pathlib import Path
from typing import Annotated, Self
from urllib.parse import urlsplit

from pydantic import AfterValidator, BaseModel, ConfigDict, Field, ValidationError, model_validator

from collegium.common.cli.output import bad_input
from collegium.common.http.proxies import ProxyUrl, adopt_service_proxy, apply_proxy_settings
from collegium.common.machine.api.tokens import Scope
from collegium.common.notifications.notices import (
    DEFAULT_NOTIFY_AFTER_MINUTES,
    NotifyAfterMinutes,
    NotifyUrls,
)
from collegium.common.system.api_settings import ApiSettings
from collegium.common.system.files import atomic_write, locked_folder
from collegium.common.system.settings_file import InvalidSettingsError, read_settings, render_toml
from contracts.sanitize import describe_validation_error
from contracts.task.base_model import BaseModelSpec
from contracts.versions import HOSPITAL_SETTINGS
from tier_local.common.devices import AttnImplementation, DeviceSetting, require_device_files, requires_gpu
from tier_local.common.errors import InvalidInputError
from tier_local.common.files import make_output_folder, read_input
from tier_local.common.network import SiteName
from tier_local.learning.data.records import RECORD_FILES
from tier_local.learning.models import model_cache
from tier_local.nvflare.provisioning import provision
from tier_local.nvflare.provisioning.invites import HospitalInvite, request_certificate
from tier_local.nvflare.provisioning.kit import Kit, KitRole
from tier_local.site.policy.defaults import build_default_policy, write_policy
from tier_local.site.policy.schema import ROOT_DATASET
from tier_local.site.settings import SiteFile
from tier_local.site.workers.settings import WorkerSettings

SETTINGS_FILE = "hospital.toml"
RESULTS_FOLDER = "results"
"""The folder, next to `hospital.toml`, with the hospital's own models. The site's sandbox excludes it."""
NO_CERTIFICATE_MESSAGE = "there is no certificate yet: run `collegium hospital init --invite FILE`"
_INVITE_MARKER = "invite.crt"
"""The file, next to a signing request, with the certificate of the invite that the request is for."""
_SETTINGS_HEADER = """\
# The settings of this hospital's site; `collegium hospital doctor` checks them.
# Paths are relative to this file's folder. Restart the site after a change.

"""


def _require_tls(url: str) -> str:
    parts = urlsplit(url)
    is_local = parts.scheme == "http" and parts.hostname in ("localhost", "127.0.0.1", "::1")
    if not (is_local or (parts.scheme == "https" and parts.hostname)) or parts.query or parts.fragment:
        raise ValueError("must be an https:// URL, or an http:// one on loopback, without a query")
    return url


class OidcSettings(BaseModel):
    """The OpenID Connect provider at which staff sign in to the console."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    issuer: Annotated[str, AfterValidator(_require_tls)]
    """The provider's issuer URL."""
    console_url: Annotated[str, AfterValidator(_require_tls)]
    """The URL at which staff open the console. Register exactly this at the provider as the redirect URI."""
    client_id: str = "collegium"
    """The console's client ID. Its secret is in the file `api/oidc.secret`."""
    role_claim: str = "groups"
    """The claim that lists a person's groups, in the ID token or else in UserInfo."""
    scopes: tuple[str, ...] = ()
    """The provider's scopes to request besides openid, profile and email."""
    roles: Annotated[dict[str, Scope], Field(min_length=1)]
    """The API's scope for each group. A person gets that of the first group that they are in."""


class HospitalSettings(BaseModel):
    """The contents of `hospital.toml`."""

    model_config = ConfigDict(frozen=True, extra="forbid", use_attribute_docstrings=True)

    name: SiteName
    """The hospital's name in its network. It is part of the certificate and cannot be changed later."""
    network: Annotated[str, Field(min_length=1, max_length=100)]
    """The network's name."""
    ca_fingerprint: Annotated[str, Field(pattern=r"^(?i:SHA256:)?([0-9A-Fa-f]{2}:?){32}$")]
    """The SHA-256 fingerprint of the network's CA, from the first invite. Invites and certificates from any
    other CA are rejected.
    """
    data_folder: Path
    """The folder of records: train.jsonl for training, heldout.jsonl for voting, test.jsonl for comparing
    models. These are the data set `default`, and the others are its subfolders.
    """
    model_cache: Path = Path("models")
    """The folder of base models. The site only reads it."""
    policy_file: Path = Path("policy/policy.json")
    """The hospital's policy. Keep it in a folder of its own."""
    state_folder: Path = Path("state")
    """The folder for the egress log and the consent ledger."""
    kit: Path = Path("kit")
    """The folder with the hospital's key and certificate."""
    threads: Annotated[int, Field(ge=1, le=256)] = 1
    """The number of CPU threads for privacy noise, training and evaluation."""
    device: DeviceSetting = "auto"
    """The device for training and evaluation: `cpu`, `cuda`, `cuda:N`, or `auto` for the first GPU if there
    is one. A site set to `cuda` never falls back to the CPU.
    """
    attn_implementation: Annotated[AttnImplementation | None, Field(examples=["sdpa"])] = None
    """The attention implementation: `eager`, `sdpa` or `flash_attention_2`. If unset, `sdpa` for models
    that support it, and `eager` for others. `eager` and `flash_attention_2` turn the fast paths off.
    """
    micro_batch_tokens: Annotated[int | None, Field(ge=1, le=1 << 20, examples=[1024])] = None
    """The most tokens in one training pass of a causal language model, including padding. Votes take twice
    as many. If unset, a GPU takes as many as fit its memory, and a CPU or `fsdp` takes 1,024.
    """
    idle_timeout_seconds: Annotated[int, Field(ge=0, le=604_800)] = 600
    """Idle time after which the model and the tokenized records are removed from memory. They are freed
    earlier if another task starts to work.
    """
    proxy_url: Annotated[ProxyUrl | None, Field(examples=["http://user:password@proxy.example:3128"])] = None
    """The HTTP proxy for the connection to the network's server, for downloads of base models, and for
    single sign-on. If unset, the service's `HTTPS_PROXY` applies.
    """
    no_proxy: tuple[str, ...] = ()
    """Host names and domains that are reached without the proxy."""
    api: Annotated[ApiSettings | None, Field(examples=[{"port": 8110}])] = None
    """The address of the REST API. If unset, none is served."""
    notify: NotifyUrls = ()
    """Apprise URLs that are told when it is your turn, or a task is stuck. The API sends the messages."""
    notify_after_minutes: NotifyAfterMinutes = DEFAULT_NOTIFY_AFTER_MINUTES
    """Minutes for which a task's wait must last before it is reported."""
    oidc: OidcSettings | None = None
    workers: WorkerSettings | None = None

    @model_validator(mode="after")
    def _require_api(self) -> Self:
        if self.notify and self.api is None:
            raise ValueError("notify requires `api`, whose process sends the messages")
        if self.oidc and self.api is None:
            raise ValueError("oidc requires `api`, which serves the console")
        return self

    @model_validator(mode="after")
    def _check_workers(self) -> Self:
        if self.workers is not None:
            self.workers.check_device(self.device, self.attn_implementation)
        return self

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read a settings file and make its paths absolute. Raises `InvalidInputError`."""
        try:
            return read_settings(cls, path, HOSPITAL_SETTINGS)
        except InvalidSettingsError as error:
            raise InvalidInputError(str(error)) from error

    @property
    def request_file(self) -> Path:
        """The latest certificate signing request. It contains no secret."""
        return self.kit / provision.REQUEST_FOLDER / f"{self.name}.request.zip"

    def read_request_fingerprint(self) -> str:
        """Return the fingerprint of the key in the latest signing request. Raises `InvalidInputError`."""
        return provision.read_request(read_input(self.request_file, "the signing request")).public_key_sha256

    @property
    def has_kit(self) -> bool:
        """Whether the hospital has an NVFlare startup kit, that is, a signed certificate is installed."""
        return (self.kit / "startup").exists()

    def find_datasets(self) -> dict[str, Path]:
        """Return the folder of each data set that has records, by name."""
        named = {name: self.data_folder / name for name in sorted(glob("*", root_dir=self.data_folder))}
        return {
            name: folder
            for name, folder in (named | {ROOT_DATASET: self.data_folder}).items()
            if any(os.path.exists(folder / file) for file in RECORD_FILES)
        }

    def site_file(self) -> SiteFile:
        """Return the subset of the hospital's settings that its job processes need, with absolute paths."""
        workspace = Kit(self.kit.resolve(), KitRole.SITE, self.name).workspace
        return SiteFile(
            site=self.name,
            data_folder=self.data_folder.resolve(),
            model_cache=self.model_cache.resolve(),
            threads=self.threads,
            device=self.device,
            attn_implementation=self.attn_implementation,
            workers=self.workers,
            micro_batch_tokens=self.micro_batch_tokens,
            idle_timeout_seconds=self.idle_timeout_seconds,
            progress_file=workspace / "progress.json",
            recipient=f"the server of {self.network}",
            # Not resolved: `read_policy` must see a symlink in order to refuse it.
            policy_file=self.policy_file.absolute(),
            state_folder=self.state_folder.absolute(),
        )


def count_default_threads() -> int:
    """Return the `threads` of a new site: one per core."""
    return min(256, len(os.sched_getaffinity(0)))


def render_settings(values: Mapping[str, object]) -> str:
    """Render a commented `hospital.toml` from these values, omitting those that are None.

    Raises:
        InvalidInputError: A value is invalid.
    """
    provision.check_site_name(str(values["name"]))
    try:
        HospitalSettings.model_validate({name: value for name, value in values.items() if value is not None})
    except ValidationError as error:
        raise InvalidInputError(describe_validation_error(error)) from None
    return _SETTINGS_HEADER + render_toml(HospitalSettings, values, HOSPITAL_SETTINGS)


def init_hospital(settings_file: Path, text: str | None) -> HospitalSettings:
    """Set up a hospital's machine, and return its settings.

    Writes `text` to the settings file if given. Then creates whichever of these are missing: the folders, the
    default policy, and a private key with its certificate signing request.

    Args:
        settings_file: The path of `hospital.toml`.
        text: New contents for that file, or None to use the existing file.

    Raises:
        InvalidInputError: The settings are invalid.
        OSError: A file or folder cannot be created.
    """
    if text is not None:
        atomic_write(settings_file, text.encode(), is_private=True)
    hospital = HospitalSettings.read(settings_file)
    hospital.kit.mkdir(mode=0o700, parents=True, exist_ok=True)
    make_output_folder(hospital.model_cache)
    if hospital.data_folder.is_relative_to(settings_file.resolve().parent):
        hospital.data_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    hospital.state_folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    if not hospital.policy_file.exists():
        write_policy(hospital.policy_file, build_default_policy(hospital.name))
    if not hospital.has_kit and not hospital.request_file.exists():
        _create_signing_request(hospital)
    return hospital


def redeem_invite(settings_file: Path, invite: HospitalInvite, progress: Callable[[str], None]) -> Kit:
    """Get a certificate for a new key from the network, and install it. Safe to repeat with the same invite.

    A running site connects with it, without a restart. Replaces this process's proxy variables with the
    service's.

    Raises:
        CommandError: The invite is for another hospital or CA, or `request_certificate` fails.
        InvalidInputError: The server has sent a certificate that is not for this request.
    """
    hospital = HospitalSettings.read(settings_file)
    own = hospital.name, hospital.network, provision.normalize_fingerprint(hospital.ca_fingerprint)
    if (invite.name, invite.network, invite.ca_fingerprint) != own:
        raise bad_input(
            f"the invite's hospital, network or CA differs from that in {settings_file}", "foreign_invite"
        )
    adopt_service_proxy(settings_file.parent)
    apply_proxy_settings(hospital.proxy_url, hospital.no_proxy)
    marker = hospital.request_file.with_name(_INVITE_MARKER)
    with locked_folder(hospital.kit):
        # The network may have signed a request already, so its key is kept until another invite comes.
        if not marker.exists() or marker.read_text() != invite.certificate:
            if hospital.has_kit or marker.exists() or not hospital.request_file.exists():
                _create_signing_request(hospital)
            atomic_write(marker, invite.certificate.encode())
        if not _is_request_installed(hospital):
            request = read_input(hospital.request_file, "the signing request")
            install_certificate(hospital, request_certificate(invite, request, hospital.kit, progress))
    return Kit.load(hospital.kit)


def _create_signing_request(hospital: HospitalSettings) -> None:
    """Write a new key and request. An existing kit keeps its old key until the certificate is installed."""
    provision.create_request(hospital.kit, hospital.network, hospital.name, KitRole.SITE)


def _is_request_installed(hospital: HospitalSettings) -> bool:
    if not hospital.has_kit:
        return False
    return Kit.load(hospital.kit).read_key_fingerprint() == hospital.read_request_fingerprint()


def prepare_kit(hospital: HospitalSettings, settings_file: Path) -> Kit:
    """Return the hospital's startup kit, after writing the current settings into it for the site to read.

    Raises:
        InvalidInputError: There is no certificate yet, it is not this hospital's, or a folder is unreadable.
        DeviceUnavailableError: The settings name a GPU, and its device files are missing.
    """
    if not hospital.has_kit:
        raise InvalidInputError(NO_CERTIFICATE_MESSAGE)
    kit = Kit.load(hospital.kit)
    if kit.name != hospital.name:
        raise InvalidInputError(
            f"{settings_file} names {hospital.name}, and {kit.folder} is the kit of {kit.name}"
        )
    for folder in (hospital.data_folder, hospital.model_cache):
        # The sandbox is fixed at start-up, so a folder that is missing now stays unreadable.
        if not os.access(folder, os.R_OK | os.X_OK):
            raise InvalidInputError(
                f"{folder} is missing, or the site's user cannot read it; {settings_file} names it. "
                "To grant access to records, run as root: `collegium hospital init --data FOLDER`"
            )
    if requires_gpu(hospital.site_file().local_device):
        # Likewise, the sandbox allows only the device files that exist now.
        require_device_files()
    _write_site_file(kit, hospital.site_file())
    return kit


def install_certificate(hospital: HospitalSettings, signed: bytes) -> None:
    """Verify a signed certificate against the CA's fingerprint, and create or renew the hospital's kit.

    Raises:
        InvalidInputError: It was signed by another CA, or for another request than the latest.
    """
    kit = provision.install_kit(hospital.kit, signed, hospital.ca_fingerprint)
    # A running site keeps the settings for which its sandbox was built.
    if (kit.site_files_folder / f"{kit.name}.json").exists():
        _write_site_file(kit, SiteFile.load(kit.site_files_folder, kit.name))


def _write_site_file(kit: Kit, site: SiteFile) -> None:
    credentials = {"certificate_expires_unix_s": kit.read_expiry_unix_s(), "key_file": kit.key_file}
    kit.write_site_file(site.model_copy(update=credentials))


def fetch_base_model(hospital: HospitalSettings, spec: BaseModelSpec, at: Path | None) -> Path | None:
    """Add a task's base model to the hospital's cache if it is missing, and return its folder, if any.

    May download the model from the Hugging Face Hub. Its files are verified against the task's digest.

    Args:
        hospital: The hospital's settings.
        spec: The base model's source and expected digest.
        at: A local copy of the model. Required if its source is a folder, and otherwise forbidden.

    Raises:
        InvalidInputError: `at` does not fit the source, or the model's digest is wrong.
    """
    if spec.source.kind != "none" and not model_cache.model_path(spec.digest, hospital.model_cache).is_dir():
        if (spec.source.kind == "folder") != (at is not None):
            how = "get that folder from the task's author, and name it with" if at is None else "leave out"
            raise InvalidInputError(f"the task's base model is {spec.source}: {how} --path")
        if (found := model_cache.add(spec.source, hospital.model_cache, at)) != spec.digest:
            raise InvalidInputError(
                f"the model's digest ({found}) differs from the task's ({spec.digest}): remove "
                f"{model_cache.model_path(found, hospital.model_cache)}, and ask the task's author"
            )
    return model_cache.find(spec, hospital.model_cache)
