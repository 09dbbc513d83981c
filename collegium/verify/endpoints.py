"""Reads a task from several RPC endpoints and requires them to agree, so a liar must control all of them.

Every endpoint is asked for everything, at the latest block that all of them have.
"""

import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import fields, is_dataclass
from itertools import zip_longest
from typing import TypeVar

from collegium.common.chain.address import EndpointUrl
from collegium.common.chain.errors import ChainError
from collegium.verify.chain_source import ChainSource
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.deployed import check_contracts
from collegium.verify.errors import NO_VERDICT_ERRORS, VerificationTimeoutError
from collegium.verify.facts import BlockStamp, TaskFacts
from collegium.verify.gaps import find_last_gap
from collegium.verify.verdict import Checkpoint, Suspect
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import ContractEvent

_T = TypeVar("_T")
_MAX_LAG_S = 300
"""Without this limit, one endpoint that hides recent blocks would make all of them show an older model."""
_MAX_CATCH_UPS = 3
"""Each search of old logs covers the blocks that were added during the previous one."""


class CrossCheckedChain:
    """The chain as seen through several endpoints that must agree.

    Args:
        rpc_urls: The endpoints' URLs; at least one.
        deployment: The contracts' addresses and chain ID.
        confirmations: How many of the latest blocks to ignore.

    Raises:
        ChainError: An endpoint is unreachable, serves another chain, or lags far behind the others.
    """

    def __init__(self, rpc_urls: Sequence[str], deployment: Deployment, confirmations: int = 0) -> None:
        self._deployment = deployment
        self._confirmations = confirmations
        self._chains: list[tuple[str, ChainSource]] = []
        for url in rpc_urls:
            with tag_errors(host := EndpointUrl(url).host):
                self._chains.append((host, ChainSource(url, deployment)))
        self._select_block()

    def reuse_history(self, earlier: "CrossCheckedChain") -> None:
        """Take over the old events that an earlier reading of the same endpoints found."""
        for (_, chain), (_, before) in zip(self._chains, earlier._chains, strict=True):
            chain.history = before.history

    def _ask_each(self, read: Callable[[ChainSource], _T]) -> list[_T]:
        """Return what ``read`` returns at each endpoint. An error names the endpoint's host."""
        results = []
        for host, chain in self._chains:
            with tag_errors(host):
                results.append(read(chain))
        return results

    def _select_block(self) -> None:
        """Rewind all endpoints to the latest confirmed block that they have in common."""
        last, behind = min(self._chains, key=lambda each: each[1].block)
        self.block = behind.block
        for host, chain in self._chains:
            if chain.block != self.block:
                with tag_errors(host):
                    chain.rewind_to(self.block + 1)
                    next_unix_s = chain.block_time_unix_s
                    chain.rewind_to(self.block)
                if time.time() - next_unix_s > _MAX_LAG_S:
                    raise ChainError(
                        f"{last} has no block after {self.block}, and {host} has had one for more than "
                        f"{_MAX_LAG_S // 60} minutes: replace the endpoint {last}, "
                        "or correct this machine's clock if it is ahead"
                    )
        if confirmations := self._confirmations:
            self.block -= confirmations
            if self.block < self._deployment.block:
                raise ChainError(f"the contracts do not have {confirmations} confirmations yet")
            self._ask_each(lambda chain: chain.rewind_to(self.block))
        self.block_time_unix_s = self._chains[0][1].block_time_unix_s

    def is_last_closed(self, task: int, last: Checkpoint | None) -> bool:
        """Return whether every RPC endpoint still shows ``last`` as a task's latest closed round.

        Costs two requests per endpoint.

        Raises:
            ChainError: An endpoint failed.
            UnknownTaskError: There is no such task.
        """
        return all(self._ask_each(lambda chain: chain.is_last_closed(task, last)))

    def read_block(self, number: int) -> list[BlockStamp]:
        """Return a block as each endpoint shows it. Raises ``ChainError``."""
        return self._ask_each(lambda chain: chain.read_block(number))

    def read_task(self, task: int, compare: Comparison) -> TaskFacts:
        """Check the contracts' code and read the task's data at every endpoint; return it if all agree.

        On a long chain, ``block`` advances to the one that is the latest once the old logs are read.

        Raises:
            MismatchError: An endpoint shows other contracts, or other data than the first.
            ChainError: An endpoint failed.
            UnknownTaskError: There is no such task.
        """
        for index, (host, chain) in enumerate(self._chains):
            with tag_errors(host):
                # Check the code first: other contracts could return anything.
                try:
                    check_contracts(chain, self._deployment, compare)
                except MismatchError as found:
                    if index == 0:
                        raise
                    # The first endpoint showed the right code, so the deployment file is not at fault.
                    changes = {"fact": f"{found.wrong.fact} at {host}", "suspect": Suspect.ENDPOINT}
                    raise MismatchError(found.wrong.model_copy(update=changes)) from found
        self._read_histories()
        first, *others = self._ask_each(lambda chain: chain.read_task(task))
        first_host, *hosts = (host for host, _ in self._chains)
        for facts, host in zip(others, hosts, strict=True):
            _require_same(first, first_host, facts, host)
        return first

    def require_complete(self, last: int | None) -> None:
        """Check that no endpoint has omitted data that could explain a mismatch.

        Args:
            last: The last block whose events matter. By default, the last in which the endpoints differ.

        Raises:
            IncompleteReadError: Omitted events were found. The next ``read_task`` includes them.
            ChainError: An endpoint is pruned, lags behind, or failed.
        """
        block = find_last_gap(*(chain.events for _, chain in self._chains)) if last is None else last
        try:
            self._ask_each(lambda chain: chain.require_complete(block))
        except VerificationTimeoutError as error:
            raise VerificationTimeoutError(
                f"the RPC endpoint's data is inconsistent; while searching it for omitted logs: {error}"
            ) from error

    def _read_histories(self) -> None:
        """Read the old logs, then select a new block, whose state the endpoints have not pruned meanwhile."""
        for _ in range(_MAX_CATCH_UPS):
            if not any(self._ask_each(ChainSource.extend_history)):
                return
            before = self.block
            self._ask_each(ChainSource.move_to_latest)
            self._select_block()
            if self.block < before:
                raise ChainError(f"an endpoint fell back from block {before} to {self.block}: try again")


@contextmanager
def tag_errors(host: str) -> Iterator[None]:
    """Add the endpoint's host to errors raised in the block."""
    try:
        yield
    except NO_VERDICT_ERRORS as error:
        if host not in str(error):
            error.args = (f"{error} ({host})",)
        raise


def _require_same(one: TaskFacts, host: str, other: TaskFacts, other_host: str) -> None:
    """Raise ``MismatchError`` at the first value in which two endpoints differ."""
    for first, second in zip_longest(_flatten(one), _flatten(other), fillvalue=("the end", "")):
        if first != second:
            raise build_mismatch(
                f"what {other_host} says",
                expected=f"{first[0]} {first[1]}, as {host} says",
                found=f"{second[0]} {second[1]}",
            )


def _flatten(value: object, path: str = "") -> Iterator[tuple[str, object]]:
    """Yield every value in order with its path, such as ``view.parent_digest``. Events are not split up."""
    if isinstance(value, tuple):
        for index, each in enumerate(value, start=1):
            yield from _flatten(each, f"{path}.{index}")
    elif isinstance(value, Mapping):
        for key, each in value.items():
            yield from _flatten(each, f"{path}.{key}")
    elif is_dataclass(value) and not isinstance(value, ContractEvent):
        for field in fields(value):
            yield from _flatten(getattr(value, field.name), f"{path}.{field.name}")
    else:
        yield path.removeprefix("."), value
