"""Several RPC endpoints that have to say the same: whoever lies has to have all of them lie alike.

Each is asked for everything, at the newest block that all of them have.
"""

import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import fields, is_dataclass
from itertools import zip_longest

from collegium.chain.address import EndpointUrl
from collegium.chain.errors import ChainError
from collegium.verify.chain_source import ChainSource
from collegium.verify.comparison import Comparison, MismatchError, build_mismatch
from collegium.verify.deployed import check_contracts
from collegium.verify.errors import NO_VERDICT_ERRORS
from collegium.verify.facts import TaskFacts
from collegium.verify.verdict import Checkpoint, Suspect
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import Event

_MAX_LAG_S = 300
"""One that hides the newest blocks would otherwise have all of them show an older model."""


class CrossCheckedChain:
    """The endpoints at ``rpc_urls``, the first of which is believed where all agree.

    The newest ``confirmations`` blocks are not read.

    Raises:
        ChainError: one does not answer, is another chain than the deployment's, or far behind the others.
    """

    def __init__(self, rpc_urls: Sequence[str], deployment: Deployment, confirmations: int = 0) -> None:
        self._deployment = deployment
        self._chains: list[tuple[str, ChainSource]] = []
        for url in rpc_urls:
            with _tag_errors(host := EndpointUrl(url).host):
                self._chains.append((host, ChainSource(url, deployment)))
        last, behind = min(self._chains, key=lambda each: each[1].block)
        self.block = behind.block
        for host, chain in self._chains:
            if chain.block != self.block:
                with _tag_errors(host):
                    chain.rewind_to(self.block + 1)
                    next_unix_s = chain.block_time_unix_s
                    chain.rewind_to(self.block)
                if time.time() - next_unix_s > _MAX_LAG_S:
                    raise ChainError(
                        f"{last} has no block after {self.block}, and {host} has had one for more than "
                        f"{_MAX_LAG_S // 60} minutes: ask another endpoint than {last}, "
                        "or correct this machine's clock if it is ahead"
                    )
        if confirmations:
            self.block -= confirmations
            if self.block < deployment.block:
                raise ChainError(f"the contracts do not have {confirmations} confirmations yet")
            for host, chain in self._chains:
                with _tag_errors(host):
                    chain.rewind_to(self.block)
        self.block_time_unix_s = self._chains[0][1].block_time_unix_s

    def is_last_closed(self, task: int, last: Checkpoint | None) -> bool:
        """Whether all say that ``last`` is still the task's last closed round: two questions to each.

        Raises:
            ChainError, TaskUnknown: one failed, or there is no such task.
        """
        for host, chain in self._chains:
            with _tag_errors(host):
                if not chain.is_last_closed(task, last):
                    return False
        return True

    def read_task(self, task: int, compare: Comparison) -> TaskFacts:
        """All facts of a task, from contracts that are the committed ones.

        Raises:
            Disagreement: an endpoint shows other contracts, or other facts than the first.
            ChainError, TaskUnknown: one failed, or there is no such task.
        """
        readings: list[tuple[str, TaskFacts]] = []
        for host, chain in self._chains:
            with _tag_errors(host):
                # Before anything else is read: other contracts could answer anything.
                try:
                    check_contracts(chain, self._deployment, compare)
                except MismatchError as found:
                    if not readings:
                        raise
                    # The first endpoint has shown the right ones: the deployment file is not to blame.
                    changes = {"fact": f"{found.wrong.fact} at {host}", "suspect": Suspect.ENDPOINT}
                    raise MismatchError(found.wrong.model_copy(update=changes)) from found
                readings.append((host, chain.read_task(task)))
        (first_host, first), *others = readings
        for host, facts in others:
            _require_same(first, first_host, facts, host)
        return first


@contextmanager
def _tag_errors(host: str) -> Iterator[None]:
    """Say which endpoint an error is about."""
    try:
        yield
    except NO_VERDICT_ERRORS as error:
        if host not in str(error):
            error.args = (f"{error} ({host})",)
        raise


def _require_same(one: TaskFacts, host: str, other: TaskFacts, other_host: str) -> None:
    """Raises Disagreement: the first place in which two readings differ, and what each says there."""
    for first, second in zip_longest(_flatten(one), _flatten(other), fillvalue=("the end", "")):
        if first != second:
            raise build_mismatch(
                f"what {other_host} says",
                expected=f"{first[0]} {first[1]}, as {host} says",
                found=f"{second[0]} {second[1]}",
            )


def _flatten(value: object, path: str = "") -> Iterator[tuple[str, object]]:
    """All that was read, in order, with the way to it: ``view.parent_digest``; events are given whole."""
    if isinstance(value, tuple):
        for index, each in enumerate(value, start=1):
            yield from _flatten(each, f"{path}.{index}")
    elif isinstance(value, Mapping):
        for key, each in value.items():
            yield from _flatten(each, f"{path}.{key}")
    elif is_dataclass(value) and not isinstance(value, Event):
        for field in fields(value):
            yield from _flatten(getattr(value, field.name), f"{path}.{field.name}")
    else:
        yield path.removeprefix("."), value
