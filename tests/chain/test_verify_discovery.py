"""``collegium verify --council`` finds the deployment on the chain."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from typer.testing import CliRunner

from collegium.common.chain.errors import ChainError, RpcMissingDataError
from collegium.verify.cli import app
from collegium.verify.discovery import find_deployment
from collegium.verify.errors import VerificationError
from contracts.protocol import abi
from contracts.protocol.deployment import Deployment
from contracts.protocol.governance_actions import SetMember
from tests.chain.anvil import Anvil
from tests.chain.consortium import OUTSIDER, ChainConsortium
from tests.chain.provider import Quirks, running_provider, tampering_proxy
from tests.chain.test_verify_endpoint import code_changed, flip
from tests.chain.test_verify_gaps import without_logs


@pytest.fixture(scope="module")
def consortium(anvil: Anvil, tmp_path_factory: pytest.TempPathFactory) -> ChainConsortium:
    """A treasury, a final round, and a council that has changed since it was founded."""
    consortium = ChainConsortium.deploy(anvil, tmp_path_factory.mktemp("found"), collateral=0)
    consortium.play_round(consortium.create_task())
    consortium.execute_action(SetMember(member=OUTSIDER, is_member=True, threshold=2))
    return consortium


def assert_found(deployment: Deployment, *urls: str) -> None:
    found = find_deployment(urls, deployment.council.lower())
    assert found.block >= deployment.block
    assert found == deployment.model_copy(update={"block": found.block})


def invoke(consortium: ChainConsortium, *more: str, url: str | None = None) -> Any:
    options = [f"--rpc-url={url or consortium.anvil.rpc_url}", f"--council={consortium.deployment.council}"]
    return CliRunner().invoke(app, ["--task=1", "--json", *options, *more])


def test_found_deployment_equals_the_file(consortium: ChainConsortium) -> None:
    with running_provider(consortium.anvil.rpc_url, Quirks(max_log_blocks=5)) as provider:
        assert_found(consortium.deployment, consortium.anvil.rpc_url, provider.url)


def test_treasury_of_the_deployers_next_consortium_is_not_taken(
    make_consortium: Callable[..., ChainConsortium],
) -> None:
    for each in [make_consortium(groups=()), make_consortium(groups=(), collateral=1)]:
        assert_found(each.deployment, each.anvil.rpc_url)


def test_task_is_verified_without_a_deployment_file(consortium: ChainConsortium) -> None:
    result = invoke(consortium, f"--artifacts={consortium.artifacts.folder}")
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)["data"]["facts_unchecked"] == 0


def test_without_artifacts_the_contracts_are_listed_but_there_is_no_verdict(
    consortium: ChainConsortium,
) -> None:
    result = invoke(consortium)
    assert (result.exit_code, "--artifacts" in json.loads(result.stdout)["error"]["message"]) == (2, True)
    assert all(address in result.stderr for address in consortium.deployment.addresses.values())


def test_conflicting_options_are_refused(consortium: ChainConsortium) -> None:
    for option in ("--deployment=deployment.json", "--council=0x12", "--offline"):
        result = invoke(consortium, f"--artifacts={consortium.artifacts.folder}", option)
        assert (result.exit_code, "--council" in result.stderr) == (2, True)


def test_other_code_is_never_taken_for_a_contract(consortium: ChainConsortium) -> None:
    at, honest = consortium.deployment, consortium.anvil.rpc_url
    for name in ("Council", "Rounds", "Lens"):
        with (
            tampering_proxy(honest, code_changed(at.addresses[name], flip(0))) as url,
            pytest.raises(VerificationError, match=f"no {name} "),
        ):
            find_deployment([url], at.council)
    with (
        tampering_proxy(honest, code_changed(str(at.treasury), bytearray.clear)) as url,
        pytest.raises(ChainError, match=url.removeprefix("http://")),
    ):
        find_deployment([honest, url], at.council)


def test_found_contracts_that_are_wired_wrongly_are_wrong(consortium: ChainConsortium) -> None:
    (offsets_bytes,) = abi.load("Lens").runtime.immutables_bytes

    def rewire(code: bytearray) -> None:
        for start in offsets_bytes:
            code[start + 31] ^= 1

    with tampering_proxy(consortium.anvil.rpc_url, code_changed(consortium.deployment.lens, rewire)) as url:
        result = invoke(consortium, f"--artifacts={consortium.artifacts.folder}", url=url)
    assert result.exit_code == 1, result.output


def test_pruned_founding_block_gives_no_verdict(consortium: ChainConsortium) -> None:
    at, honest = consortium.deployment, consortium.anvil.rpc_url
    pruned = without_logs([find_deployment([honest], at.council).block])
    with tampering_proxy(honest, pruned) as url, pytest.raises(RpcMissingDataError):
        find_deployment([url], at.council)
