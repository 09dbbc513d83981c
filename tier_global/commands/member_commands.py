"""What an operator says for a node: ``collegium node approve``, ``revoke``, ``rotate``, ``hand-in``.

Each command reads the node's own view of the chain, signs, and hands the message to the orchestrator, which
relays it. With ``--payer-key-file`` it goes straight to the chain, and the orchestrator is not asked.
"""

import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from tier_global.commands.output import ConfigOption, ExitCode, JsonOption, fail, finish

if TYPE_CHECKING:
    from tier_global.commands.membership import Member
    from tier_global.node.config import NodeConfig

_DAY_S = 86_400

TaskOption = Annotated[int, typer.Option("--task", min=1, help="The task's number on chain.")]
_URL = typer.Option("--orchestrator-url", envvar="COLLEGIUM_ORCHESTRATOR_URL", help="The orchestrator.")
UrlOption = Annotated[str, _URL]
_PAYER = typer.Option("--payer-key-file", help="Go past the hub: the key of any account that pays the gas.")
TokenFileOption = Annotated[
    Path | None,
    typer.Option(
        "--token-file",
        envvar="COLLEGIUM_TOKEN_FILE",
        help="A file with an operator's token; without it, the node signs in with its key.",
    ),
]
ExpiryOption = Annotated[
    int, typer.Option("--expires-in-s", min=60, help="How long the signature may be relayed.")
]
OwnerKeyOption = Annotated[
    Path | None,
    typer.Option(
        "--owner-key-file",
        help="The key of the account that was admitted, if it is another than the signing key.",
    ),
]


def login(
    config: ConfigOption,
    orchestrator_url: UrlOption,
    out: Annotated[Path, typer.Option(help="The file that the token is written to; only you can read it.")],
    as_json: JsonOption = False,
) -> None:
    """Sign in with the node's key, for a token of its operator that lasts an hour."""
    with _errors_as_sentences(as_json):
        from tier_global.keys import write_private
        from tier_global.node.config import NodeConfig

        settings = NodeConfig.load(config)
        write_private(out, _signed_in(settings, orchestrator_url))
    finish({"node": settings.address, "file": str(out)}, f"an operator's token is in {out}", as_json)


def approve(
    config: ConfigOption,
    task: TaskOption,
    orchestrator_url: Annotated[str | None, _URL] = None,
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    expires_in_s: ExpiryOption = _DAY_S,
    spec_file: Annotated[Path | None, typer.Option(help="The task's spec, if not from the hub.")] = None,
    yes: Annotated[bool, typer.Option("--yes", help="Sign without asking.")] = False,
    as_json: JsonOption = False,
) -> None:
    """Show the task's terms as the chain has them, ask, and sign an approval of them under the policy."""
    from tier_global.commands.membership import signing_key
    from tier_global.node.assembly import inner_of

    with _member(config, orchestrator_url, token_file, payer_key_file, as_json) as (member, settings):
        key = signing_key(settings)
        offer = member.offer(task, key, spec_file)
        policy = inner_of(settings).network_policy()
        typer.echo(offer.text(), err=True)
        if not yes:
            typer.echo("Approve these terms? [y/N] ", err=True, nl=False)
            if sys.stdin.readline().strip().lower() not in ("y", "yes"):
                fail(ExitCode.REFUSED, "nothing was signed; answer y, or give --yes", as_json)
        approval = member.approve(offer, policy, key, _expiry_unix_s(expires_in_s))
    finish(
        {
            "name": offer.name,
            "terms": offer.terms.model_dump(mode="json"),
            "policy": policy.model_dump(mode="json", by_alias=True),
            **approval.model_dump(mode="json"),
        },
        f"{approval.node} approves task {task} ({offer.name}, terms {approval.terms_digest})"
        + ("" if payer_key_file else ", once the hub has relayed it"),
        as_json,
    )


def revoke(
    config: ConfigOption,
    task: TaskOption,
    orchestrator_url: Annotated[str | None, _URL] = None,
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    expires_in_s: ExpiryOption = _DAY_S,
    as_json: JsonOption = False,
) -> None:
    """Take the approval of a task back: the node stops at once, also in a round that is open."""
    from tier_global.commands.membership import signing_key

    with _member(config, orchestrator_url, token_file, payer_key_file, as_json) as (member, settings):
        typer.echo(
            "Warning: once the chain shows the revocation, the node begins no more work for "
            f"task {task}. If it has a seat in an open round, that can count as silence: a fault, and in a "
            "task with money a fine of 1 % of the collateral.",
            err=True,
        )
        message = member.revoke(task, signing_key(settings), _expiry_unix_s(expires_in_s))
    words = f"the chain shows that {message.node} no longer approves task {task}"
    finish(message.model_dump(mode="json"), words, as_json)


def rotate(
    config: ConfigOption,
    new_key_file: Annotated[
        Path, typer.Option(help="The new signing key's file; a key is made in it if it is not there.")
    ],
    orchestrator_url: Annotated[str | None, _URL] = None,
    token_file: TokenFileOption = None,
    payer_key_file: Annotated[Path | None, _PAYER] = None,
    owner_key_file: OwnerKeyOption = None,
    expires_in_s: ExpiryOption = _DAY_S,
    as_json: JsonOption = False,
) -> None:
    """Replace the signing key, in the name of the node's own account."""
    from tier_global.commands.membership import owner_key
    from tier_global.keys import create_key, read_key

    with _member(config, orchestrator_url, token_file, payer_key_file, as_json) as (member, settings):
        owner = owner_key(settings, owner_key_file)
        new_key = read_key(new_key_file) if new_key_file.exists() else create_key(new_key_file)
        message = member.rotate(new_key.address, owner, _expiry_unix_s(expires_in_s))
    finish(
        {**message.model_dump(mode="json"), "key_file": str(new_key_file)},
        f"the chain shows {message.signer} as the signing key of {message.node}; "
        f"set key_file in {config} to {new_key_file.resolve()} and start the node "
        "again. Keep the account's own key: it alone can replace the signing key",
        as_json,
    )


def hand_in(
    config: ConfigOption,
    task: TaskOption,
    payer_key_file: Annotated[Path, _PAYER],
    as_json: JsonOption = False,
) -> None:
    """Send the node's recorded answer of the present phase straight to the chain, without the hub."""
    with _errors_as_sentences(as_json):
        from tier_global.commands import hand_in as direct
        from tier_global.keys import read_key
        from tier_global.node.config import NodeConfig

        done = direct.hand_in(NodeConfig.load(config), task, read_key(payer_key_file))
    how = "already" if done.transaction is None else f"by transaction {done.transaction}"
    finish(asdict(done), f"the {done.kind} for round {done.round} of task {task} is on chain {how}", as_json)


def _expiry_unix_s(expires_in_s: int) -> int:
    return int(time.time()) + expires_in_s


def _signed_in(settings: "NodeConfig", orchestrator_url: str) -> str:
    from tier_global.commands.membership import signing_key
    from tier_global.commands.sign_in import sign_in
    from tier_global.node.assembly import read_deployment

    return sign_in(orchestrator_url, settings.address, read_deployment(settings), signing_key(settings))


@contextmanager
def _member(
    config: Path,
    orchestrator_url: str | None,
    token_file: Path | None,
    payer_key_file: Path | None,
    as_json: bool,
) -> "Iterator[tuple[Member, NodeConfig]]":
    """The node that a command speaks for."""
    with _errors_as_sentences(as_json):
        from tier_global.commands.membership import Member
        from tier_global.hub_client import HttpHub
        from tier_global.keys import read_key
        from tier_global.node.config import NodeConfig

        settings = NodeConfig.load(config)
        if payer_key_file is not None:
            yield Member.of(settings, read_key(payer_key_file)), settings
        elif orchestrator_url is not None:
            token = token_file.read_text().strip() if token_file else _signed_in(settings, orchestrator_url)
            yield Member.of(settings, HttpHub(orchestrator_url, token)), settings
        else:
            fail(ExitCode.BAD_INPUT, "give --orchestrator-url, or --payer-key-file", as_json)


@contextmanager
def _errors_as_sentences(as_json: bool) -> "Iterator[None]":
    """What goes wrong becomes a sentence and an exit code."""
    from contracts.api.client.errors import HubRefused, HubUnavailable
    from contracts.errors import ContractViolation
    from tier_global.errors import NodeRefusal, SetupError, TierGlobalError

    try:
        yield
    except (HubRefused, NodeRefusal, ContractViolation) as error:
        fail(ExitCode.REFUSED, str(error), as_json)
    except SetupError as error:
        fail(ExitCode.BAD_INPUT, str(error), as_json)
    except (TierGlobalError, HubUnavailable) as error:
        fail(ExitCode.FAILED, str(error), as_json)
    except OSError as error:
        fail(ExitCode.BAD_INPUT, f"{error.filename}: {error.strerror}", as_json)
