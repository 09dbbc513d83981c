"""``collegium hub init``: from what a person chooses to a hub that can be started."""

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import chain
from pathlib import Path

import typer

from collegium.cli.output import bad_input
from collegium.system.settings_file import read_values, require_known
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import MAX_MEMBERS
from deploy.hub import certificates, steps
from deploy.hub.chain import Founding
from deploy.hub.folders import PRIVATE, make_folder, put, required
from deploy.hub.settings_file import CERTIFICATE, first_settings, settings_text
from deploy.system import alone_in
from orchestrator.cli.inputs import address_in
from orchestrator.cli.server import require_no_restore, trusting
from orchestrator.hardening import weaknesses
from orchestrator.settings import Settings, settings_of

_QUESTIONS = {
    "public_url": "The address at which others reach this hub, such as https://hub.example.org",
    "rpc_url": "The address of the chain's JSON-RPC",
}


def initialise(
    config: Path, chosen: dict[str, object], founding: Founding | None, existing: Deployment | None
) -> steps.Made:
    """Make all that is missing. What was chosen is judged before anything is written.

    Raises:
        CommandError: something cannot be done; what was made stays, and the next run goes on from there.
    """
    for name in chosen:
        require_known(name, Settings.model_fields, "--set")
    if config.exists():
        values = read_values(config, Settings.model_fields)
        _require_the_same(settings_of(values, config), settings_of(values | chosen, config), config)
    else:
        chosen = chosen | {name: _ask(name) for name in _QUESTIONS if name not in chosen}
        values = first_settings(config, chosen)
    settings = trusting(settings_of(values, config))
    _require_usable(settings, config, is_new=not config.exists())
    if settings.deployment_file.exists():
        if existing is not None and existing != settings.deployment():
            raise bad_input(f"this hub has other contracts already: {settings.deployment_file}", "other_hub")
    elif existing is None and founding is None and not steps.founding_file(config).exists():
        founding = _ask_for_council()
    with alone(config):
        text = settings_text(_typed(values, settings)).encode()
        yield from steps.write_settings(config, text, settings)
        if founding is not None and not settings.deployment_file.exists():
            put(steps.founding_file(config), founding.model_dump_json(indent=2).encode(), PRIVATE)
        # One that is lost must not be replaced without a word: the council has named its address.
        is_founded = settings.deployment_file.exists()
        if is_founded and not settings.relayer_key().exists() and steps.revision_in(settings) is not None:
            raise bad_input(
                f"the relayer's key {settings.relayer_key()} is missing: take it from the keys' backup, "
                "or make another with `collegium council key` and have the council order name_helper",
                "no_relayer",
            )
        yield from chain(
            steps.make_keys(settings),
            steps.make_certificates(settings, config),
            steps.make_files(settings, config),
            steps.make_schema(settings),
            steps.make_tokens(settings),
            steps.make_contracts(settings, config, existing),
        )


def checked_founding(founding: Founding) -> Founding:
    """It, with its addresses in their usual spelling. Raises CommandError."""
    members = tuple(map(address_in, founding.members))
    if not founding.threshold <= len(set(members)) == len(members) <= MAX_MEMBERS:
        raise bad_input(f"name --threshold members or more, each once, at most {MAX_MEMBERS}", "bad_council")
    payers = [each for each in (founding.token, founding.test_token_holder) if each]
    if len(payers) > 1 or (founding.collateral and not payers):
        raise bad_input("money needs either --token or --test-token-holder", "bad_money")
    others = founding.model_dump(
        include={"helper", "token", "test_token_holder", "randomness"}, exclude_none=True
    )
    return founding.model_copy(update={"members": members} | {key: address_in(others[key]) for key in others})


@contextmanager
def alone(config: Path) -> Iterator[None]:
    """Keep a second command from changing the same hub meanwhile. Raises SystemRefuses."""
    if not config.parent.exists():
        make_folder(config.parent, 0o755)
    with alone_in(config.parent):
        yield


def _require_the_same(has: Settings, wanted: Settings, config: Path) -> None:
    for name, value in wanted:
        if value != getattr(has, name):
            raise bad_input(
                f"{config} has another {name}, and init changes none: edit that file", "other_hub"
            )


def _require_usable(settings: Settings, config: Path, *, is_new: bool) -> None:
    require_no_restore(settings)
    host = steps.public_host(settings)
    if not settings.chain_rpc_url().startswith(("http://", "https://")):
        raise bad_input("rpc_url must begin with https:// or http://", "bad_settings")
    if not settings.database_url.startswith(("sqlite:///", "postgresql")):
        raise bad_input("database_url is neither sqlite:///FILE nor postgresql://…", "bad_settings")
    if is_new and (found := weaknesses(settings.model_copy(update={"webhook_key_file": None}))):
        raise bad_input("; ".join(found), "weak_settings")
    if is_new and not steps.has_own_authority(settings, config):
        if settings.certificate_file == config.parent / CERTIFICATE:
            raise bad_input(
                "--ca-file and COLLEGIUM_CA_FILE name the authority of --certificate-file: give that too, or "
                "neither, and add other authorities to the system's (update-ca-certificates)",
                "bad_usage",
            )
        certificate = required(settings.certificate_file, "certificate_file")
        key = required(settings.certificate_key_file, "certificate_key_file")
        if fault := certificates.fault_of(certificate, key, settings.ca_file, host):
            raise bad_input(fault, "bad_certificate")


def _typed(values: Mapping[str, object], settings: Settings) -> dict[str, object]:
    """The command line has only text, and numbers are written as numbers."""
    numbers = {name: value for name, value in settings if isinstance(value, int | float)}
    return {
        name: type(numbers[name])(str(value)) if name in numbers else value for name, value in values.items()
    }


def _ask(name: str) -> str:
    if not sys.stdin.isatty():
        raise bad_input(f"a new hub needs --{name.replace('_', '-')}", "bad_usage")
    return str(typer.prompt(_QUESTIONS[name], err=True)).strip()


def _ask_for_council() -> Founding:
    if not sys.stdin.isatty():
        message = "name the council with --member and --threshold, or contracts that exist with --deployment"
        raise bad_input(message, "bad_council")
    members = typer.prompt(
        "The addresses of the council's members, with blanks between them", err=True
    ).split()
    threshold = typer.prompt("How many of them must sign an order", default=len(members) // 2 + 1, err=True)
    return checked_founding(Founding(members=members, threshold=max(1, threshold)))
