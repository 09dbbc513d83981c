"""Chain access of the ``hub`` commands: contract deployment and health checks."""

import time
from collections.abc import Iterator
from typing import Annotated, get_args

from pydantic import BaseModel, Field

from collegium.common.chain.bindings import ContractReader
from collegium.common.chain.client import Rpc
from collegium.common.chain.evm_probe import probe_block_semantics
from collegium.common.chain.gas_costs import fetch_gas_costs
from collegium.common.chain.key_file import read_key
from collegium.common.chain.provider_check import check_provider
from collegium.common.cli.output import CommandError, bad_input, print_status
from collegium.common.system.checks import Check, failed, note, ok
from collegium.verify.deployed import describe_wrong_contracts
from contracts.protocol.abi import ContractName
from contracts.protocol.deployment import Deployment
from contracts.protocol.signatures import derive_address
from deploy.hub.expiry_checks import check_gas_balance, count_affordable_rounds, gas_price_wei
from orchestrator.chain.deploy import deploy
from orchestrator.settings import Settings

_PRICE_MARGIN = 3
"""A transaction offers twice the base fee, for 1.5 times its gas."""
_BALANCE_POLL_S = 3.0


class DeploymentPlan(BaseModel):
    """The arguments of ``deploy`` for a new consortium's contracts; see ``collegium hub init --help``."""

    members: tuple[str, ...]
    threshold: Annotated[int, Field(ge=1)]
    helper: str | None = None
    min_phase_s: int = 600
    token: str | None = None
    test_token_holder: str | None = None
    collateral: int = 0
    randomness: str | None = None


def read_relayer_address(settings: Settings) -> str:
    """Return the address of the relayer, the account with which the hub pays gas.

    Raises:
        ChainKeyError: The key file is missing, invalid or not private.
        SettingsError: No key file is configured.
    """
    return derive_address(read_key(settings.relayer_key()))


def deploy_contracts(settings: Settings, plan: DeploymentPlan, gas_timeout_s: float = 0) -> Deployment:
    """Deploy the consortium's contracts with the relayer's key and funds, and return their addresses.

    First checks that the relayer is not a council member, that the RPC endpoint is suitable, and that the
    relayer can afford the gas.

    If the relayer lacks funds, says so and waits up to ``gas_timeout_s`` for them.

    Raises:
        CommandError: The relayer is a council member or lacks funds, or the RPC endpoint is unsuitable.
        ChainError: An RPC request or a transaction failed.
    """
    relayer, chain = read_relayer_address(settings), Rpc(settings.chain_rpc_url())
    if relayer in plan.members:
        raise bad_input(
            "the relayer cannot be a council member, because its key is stored on the hub", "bad_council"
        )
    for finding in check_provider(settings.chain_rpc_url(), None, for_hub=True):
        if finding.state == "failed":
            raise CommandError(f"rpc_url in hub.toml: {finding.detail}", code="chain_error")
    _wait_for_gas(chain, relayer, gas_timeout_s)
    arguments = plan.model_dump() | {"helper": plan.helper or relayer}
    return deploy(settings.chain_rpc_url(), read_key(settings.relayer_key()), **arguments)


def estimate_deployment_gas(chain: Rpc) -> int:
    """Return the approximate gas for deploying all contracts on this chain."""
    return sum(map(fetch_gas_costs(chain).estimate_creation, get_args(ContractName)))


def _wait_for_gas(chain: Rpc, relayer: str, timeout_s: float) -> None:
    needed_wei = _PRICE_MARGIN * estimate_deployment_gas(chain) * gas_price_wei(chain)
    deadline_s, reported_wei = time.monotonic() + timeout_s, None
    while (balance_wei := chain.request_int("eth_getBalance", relayer, "latest")) < needed_wei:
        message = (
            f"the relayer cannot afford to deploy the contracts: pay {relayer} at least "
            f"{(needed_wei - balance_wei) / 1e18:.3g} in the native currency of chain "
            f"{chain.request_int('eth_chainId')}, and more for rounds"
        )
        if time.monotonic() >= deadline_s:
            raise CommandError(f"{message}; then run `collegium hub init` again", code="no_gas")
        if balance_wei != reported_wei:
            print_status(f"{message}; waiting …")
            reported_wei = balance_wei
        time.sleep(_BALANCE_POLL_S)


def require_contracts(rpc_url: str, deployment: Deployment) -> None:
    """Verify that the deployment's addresses hold this version's contract code.

    Raises:
        CommandError: They do not.
        ChainError: The chain cannot be read.
    """
    if problem := describe_wrong_contracts(rpc_url, deployment):
        raise bad_input(problem, "wrong_contracts")


def check_chain(settings: Settings) -> Iterator[Check]:
    """Yield health checks of RPC endpoints, contract code, randomness, and the relayer's role and balance.

    Stops early if an RPC endpoint fails a check.

    Raises:
        CommandError: The contracts are not this version's.
        ChainError: The chain cannot be read.
    """
    # An unsuitable chain is a likely reason why `hub init` has not written the deployment file.
    deployment = settings.deployment() if settings.deployment_file.exists() else None
    for setting, url in zip(("rpc_url", "second_rpc_url"), settings.chain_rpc_urls(), strict=False):
        findings = check_provider(url, deployment, for_hub=True)
        yield from (each.model_copy(update={"name": f"{setting}, {each.name}"}) for each in findings)
        if any(each.state == "failed" for each in findings):
            return
    deployment, relayer = settings.deployment(), read_relayer_address(settings)
    require_contracts(settings.chain_rpc_url(), deployment)
    yield ok("contracts", "the deployed code matches this version")
    chain = Rpc(settings.chain_rpc_url(), deployment.chain_id)
    yield _randomness_check(chain, deployment)
    if ContractReader(chain, deployment.addresses).read(str, "Registry", "helper").lower() != relayer.lower():
        yield failed(
            "relayer", f"not allowed to request rounds: the council must approve name_helper helper={relayer}"
        )
    if (price_wei := gas_price_wei(chain)) > settings.outbox_rules().max_fee_wei:
        yield failed("gas price", f"gas costs {price_wei / 1e9:.3g} gwei, so rounds wait: raise max_fee_gwei")
    rounds = count_affordable_rounds(chain, relayer)
    if sentence := check_gas_balance(rounds, relayer, ()):
        yield (note if rounds else failed)("gas", sentence)
    else:
        yield ok("gas", f"{relayer} can pay for {rounds:,} rounds of 16 networks at the current gas price")


def _randomness_check(chain: Rpc, deployment: Deployment) -> Check:
    if deployment.has_custom_randomness:
        return ok("randomness", f"seeds come from {deployment.randomness}, whose code has the pinned hash")
    if probe_block_semantics(chain, chain.request_int("eth_blockNumber")).hashes_match:
        return ok("randomness", "seeds are block hashes, which validators can check")
    return note(
        "randomness",
        "blockhash differs from this chain's block hashes, as on Arbitrum: the sequencer can choose the "
        "seeds, and validators cannot check old ones; see docs/how-to/chains.md for another source",
    )
