"""Reads all on-chain data of a task from one RPC endpoint, at a single block.

This module only parses; the checks compare. A response that cannot be parsed raises ``ChainError``. The
number of requests depends on the events, never on a count that the endpoint claims, except for the block
height, which is capped.

A full node keeps the state of only its latest blocks. So old logs, which can take long to search, are read
before that single block is chosen.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from collegium.common.chain.client import EndpointPool, Rpc
from collegium.common.chain.endpoint import Endpoint, RpcRequest
from collegium.common.chain.errors import (
    ChainError,
    ContractRevertError,
    RpcMissingDataError,
    RpcRejectedError,
)
from collegium.common.chain.evm_probe import BlockSemantics, probe_block_semantics
from collegium.common.chain.logs import Log, iter_log_ranges, parse_log, parse_position
from collegium.common.chain.values import parse_bytes, parse_quantity
from collegium.verify.errors import IncompleteReadError, UnknownTaskError
from collegium.verify.facts import BlockStamp, LoggedEvent, TaskFacts, ViewCall, applies_to_task
from collegium.verify.gaps import REMEDY, fetch_complete_logs, retry_missing
from collegium.verify.verdict import Checkpoint
from contracts.digests import is_digest
from contracts.protocol.deployment import Deployment
from contracts.protocol.events import (
    ContractEvent,
    CouncilChanged,
    Drawn,
    EventDecoder,
    Funded,
    InvalidLogError,
    NodeAdmitted,
    RoundRequested,
    SignerRotated,
    TaskCreated,
    emitter_addresses,
)
from contracts.protocol.views import (
    InvalidViewError,
    NodeView,
    RoundView,
    SeedStatus,
    SeedView,
    TaskView,
    calldata,
    decode_result,
)

_MAX_RESPONSE_BYTES = 64 << 20
_MAX_BLOCKS = 2_000_000_000
"""Fifteen years of four blocks a second. An endpoint that claims a greater height is rejected."""
_RECENT_BLOCKS = 500
"""The latest blocks are never part of an ``EventHistory``: they may be replaced, or not be indexed yet."""
_LAST_UNIX_S = 1 << 36
"""The latest block timestamp that is accepted, in the year 4147."""
_MAX_TASKS = (1 << 64) - 1
_MAX_LOG_DATA_BYTES = 64 << 10
_MAX_TOPICS = 4
_RECHECKED_BLOCKS = 100
"""The batch size, in blocks, of the check for omitted logs."""


def open_rpc(endpoint: str | Endpoint, chain_id: int | None) -> Rpc:
    """Return an RPC client with the verifier's timeout and, for a URL, its size limit."""
    return Rpc(EndpointPool([endpoint], _MAX_RESPONSE_BYTES), chain_id, timeout_s=60.0)


class EventHistory(NamedTuple):
    """All events that one endpoint showed up to an old block, and that block's number and hash."""

    events: tuple[LoggedEvent, ...]
    block: int
    block_hash: str


class ChainSource:
    """One deployment as seen through one RPC endpoint, at the block that is the latest on creation.

    Attributes:
        history: Events of old blocks that need not be read again, if any.
        events: All events that ``read_task`` found.

    Raises:
        ChainError: The endpoint is unreachable, serves another chain, or has not reached the deployment.
    """

    def __init__(self, rpc: str | Rpc, deployment: Deployment) -> None:
        self._deployment = deployment
        self._rpc = open_rpc(rpc, deployment.chain_id) if isinstance(rpc, str) else rpc
        self.history: EventHistory | None = None
        self.events: tuple[LoggedEvent, ...] = ()
        self._events_head: BlockStamp | None = None
        self._without_code: set[str] = set()
        self.move_to_latest()

    def move_to_latest(self) -> None:
        """Make later reads see the chain as of the endpoint's latest block. Raises ``ChainError``."""
        deployment = self._deployment
        self.block = self._rpc.request_int("eth_blockNumber")
        if self.block - deployment.block > _MAX_BLOCKS:
            raise ChainError(f"the endpoint reports an implausible block height of {self.block}")
        if self.block < deployment.block:
            # Otherwise the contracts, which do not exist yet at that block, would be reported as wrong.
            raise ChainError(
                f"the endpoint is at block {self.block}, but the contracts were deployed at block "
                f"{deployment.block}; wait until it has caught up"
            )
        self._head = self.read_block(self.block)

    def rewind_to(self, block: int) -> None:
        """Make later reads see the chain as of an earlier block, such as one that all RPC endpoints have.

        Raises:
            ChainError: The endpoint does not serve that block.
        """
        self.block = block
        self._head = self.read_block(block)

    @property
    def block_time_unix_s(self) -> int:
        """The timestamp of the block as of which this source reads the chain's state."""
        return self._head.time_unix_s

    def codes(self, addresses: Collection[str]) -> list[bytes]:
        """Return the contract code at each address. Raises ``ChainError``."""
        requests = [("eth_getCode", (address, hex(self.block))) for address in addresses]
        codes = [parse_bytes(result, "code") for result in self._batch(requests)]
        self._without_code.update(each for each, code in zip(addresses, codes, strict=True) if not code)
        return codes

    def views(self, kinds: Mapping[ViewCall, Any], address: str | None = None) -> dict[ViewCall, Any]:
        """Call view functions in a batch and return their decoded results. Raises ``ChainError``.

        Args:
            kinds: The result type of each call.
            address: A contract address to call instead of the deployment's.
        """
        addresses = self._deployment.addresses
        calls = (
            {
                "to": address or addresses[contract],
                "data": "0x" + calldata(contract, function, *arguments).hex(),
            }
            for contract, function, arguments in kinds
        )
        results = self._batch([("eth_call", (call, hex(self.block))) for call in calls])
        try:
            return {
                call: decode_result(
                    kind, call.contract, call.function, parse_bytes(result, f"result of {call}")
                )
                for (call, kind), result in zip(kinds.items(), results, strict=True)
            }
        except InvalidViewError as error:
            raise ChainError(str(error)) from error

    def extend_history(self) -> bool:
        """Read the events of old blocks into ``history`` if many are unread, and return whether it did.

        Raises:
            ChainError: The endpoint failed or returned unusable data.
        """
        last = self.block - _RECENT_BLOCKS
        if last - (self.history.block if self.history else self._deployment.block) < _RECENT_BLOCKS:
            return False
        # The hash is read first, so that a reorganisation during the search invalidates the result.
        block_hash = self.read_block(last).hash
        self.history = EventHistory(self._events(last), last, block_hash)
        return True

    def read_task(self, task: int) -> TaskFacts:
        """Read the events, view results and block headers needed to verify a task. Nothing is verified here.

        Raises:
            UnknownTaskError: There is no such task.
            ChainError: The endpoint failed or returned unusable data, or a reorganisation replaced the block.
        """
        view = self._task_view(task)
        if self._events_head != self._head:
            self.events, self._events_head = self._events(self.block), self._head
        own = [
            each
            for each in self.events
            if applies_to_task(each.event, task) or isinstance(each.event, TaskCreated)
        ]
        events = [each.event for each in own]
        numbers = sorted({event.round for event in events if isinstance(event, RoundRequested)})
        rounds = self.views({ViewCall("Lens", "roundOf", (task, number)): RoundView for number in numbers})
        seeds = {min(each.block + 1, self.block) for each in own if isinstance(each.event, RoundRequested)}
        semantics = self._block_semantics(own, self._blocks(seeds))
        are_block_hashes = semantics.hashes_match and not self._deployment.has_custom_randomness
        result = TaskFacts(
            task=task,
            block=self.block,
            deployment=self._deployment,
            view=view,
            events=self.events,
            rounds=dict(zip(numbers, rounds.values(), strict=True)),
            view_results=self._read_view_results(task, events),
            wallets=self._wallets(events),
            block_semantics=semantics,
            reported_seeds={} if are_block_hashes else self._reported_seeds(events),
            blocks=self._blocks({self.block, *seeds, *(each.block for each in own)}),
        )
        # The head was read again last. If it changed, a reorganisation may have mixed two histories.
        if result.blocks[self.block] != self._head:
            raise ChainError(f"block {self.block} was replaced while it was read: try again")
        return result

    def require_complete(self, last: int) -> None:
        """Check that the endpoint has omitted no contract's code, and no event up to block ``last``.

        This reads every header, newest first, so it is meant for when a fact seems wrong.

        Raises:
            IncompleteReadError: Omitted events were found. The next ``read_task`` includes them.
            RpcMissingDataError: The endpoint lacks logs or state.
            ChainError: It failed or returned unusable data.
        """
        requests = [("eth_getCode", (address, "latest")) for address in self._without_code]
        if any(parse_bytes(result, "code") for result in self._batch(requests)):
            raise RpcMissingDataError(
                f"the RPC endpoint shows a contract now, but not at block {self.block}: {REMEDY}"
            )
        decoder, counts = EventDecoder(self._deployment), Counter(each.block for each in self.events)
        topics = {bytes.fromhex(topic[2:]) for topic in decoder.state_changing_topics}
        blocks = range(last, self._deployment.block - 1, -1)
        while part := blocks[:_RECHECKED_BLOCKS]:
            logs = fetch_complete_logs(self._rpc, emitter_addresses(self._deployment), part)
            found = _decode_logs(decoder, (log for log in logs if topics & {*parse_log(log)[0][:1]}))
            if gaps := Counter(each.block for each in found) - counts:
                kept = (each for each in self.events if each.block not in gaps)
                added = (each for each in found if each.block in gaps)
                self.events = tuple(sorted((*kept, *added), key=lambda each: each.block))
                self.history = None
                raise IncompleteReadError(f"the RPC endpoint omitted logs of block {min(gaps)}: {REMEDY}")
            blocks = blocks[len(part) :]

    def is_last_closed(self, task: int, last: Checkpoint | None) -> bool:
        """Return whether a task's latest closed round on chain is still ``last``, in the same block.

        False means that another round has closed, or the chain was reorganised. None stands for no closed
        round.
        """
        count = self._task_view(task).rounds_closed
        if last is None:
            return count == 0
        return count == last.round and self.read_block(last.block).hash == last.block_hash

    def _batch(self, requests: Sequence[RpcRequest]) -> list[Any]:
        return retry_missing(lambda: self._rpc.batch(requests))

    # Views

    def _task_view(self, task: int) -> TaskView:
        if task > _MAX_TASKS:
            raise UnknownTaskError(f"no chain has a task {task}")
        view: TaskView
        try:
            (view,) = self.views({ViewCall("Lens", "taskOf", (task,)): TaskView}).values()
        except (ContractRevertError, RpcRejectedError) as error:
            (count,) = self.views({ViewCall("Tasks", "taskCount"): int}).values()
            if task > count:
                raise UnknownTaskError(f"the chain has no task {task}") from error
            raise
        return view

    def _read_view_results(self, task: int, events: Sequence[ContractEvent]) -> dict[ViewCall, Any]:
        admitted = [event for event in events if isinstance(event, NodeAdmitted)]
        kinds: dict[ViewCall, Any] = {
            ViewCall("Council", "members"): tuple[str, ...],
            ViewCall("Council", "threshold"): int,
            ViewCall("Registry", "helper"): str,
            ViewCall("Rounds", "earnedOf", (task,)): int,
            **{ViewCall("Registry", "nodeOf", (each.node,)): NodeView for each in admitted},
            **{ViewCall("Registry", "ownerOf", (each.group,)): str for each in admitted},
            **{ViewCall("Registry", "payeeOf", (each.group,)): str for each in admitted},
            **{ViewCall("Registry", "payWeightOf", (each.group,)): int for each in admitted},
            **{ViewCall("Rounds", "pointsOf", (task, each.group)): int for each in admitted},
        }
        treasury = self._deployment.treasury
        if not any(isinstance(e, TaskCreated) and (e.task, e.terms.gate) == (task, treasury) for e in events):
            return self.views(kinds)
        amounts = (
            *(ViewCall("Treasury", getter) for getter in ("collateral", "totalOwed")),
            *(ViewCall("Treasury", getter, (task,)) for getter in ("fundedOf", "roundsBooked")),
            *(ViewCall("Treasury", "claimableOf", (task, each.group)) for each in admitted),
            *(ViewCall("Treasury", "collateralOf", (task, each.node)) for each in admitted),
            *(
                ViewCall("Treasury", "refundableOf", (task, e.funder))
                for e in events
                if isinstance(e, Funded)
            ),
        )
        (token,) = self.views({ViewCall("Treasury", "token"): str}).values()
        held = self.views({ViewCall("TestToken", "balanceOf", (treasury,)): int}, token)
        return self.views(kinds | dict.fromkeys(amounts, int)) | held

    def _wallets(self, events: Iterable[ContractEvent]) -> frozenset[str]:
        accounts: set[str] = set()
        for event in events:
            if isinstance(event, NodeAdmitted | SignerRotated):
                accounts |= {event.node, event.signer}
            elif isinstance(event, CouncilChanged):
                accounts |= {*event.members}
        return frozenset(each for each, code in zip(accounts, self.codes(accounts), strict=True) if code)

    # Seeds

    def _block_semantics(self, own: Sequence[LoggedEvent], seeds: Mapping[int, BlockStamp]) -> BlockSemantics:
        """Return whether contracts see the RPC's block numbers and hashes; probe only if events disagree."""
        numbers_fit = all(
            each.event.seed_block == each.block + 1 for each in own if isinstance(each.event, RoundRequested)
        )
        drawn = {each.event.seed for each in own if isinstance(each.event, Drawn)}
        # If any seed equals a block's hash, the hashes match, whatever the endpoint would claim in a probe.
        hashes_fit = not drawn or any(block.hash in drawn for block in seeds.values())
        if numbers_fit and (hashes_fit or self._deployment.has_custom_randomness):
            return BlockSemantics()
        return probe_block_semantics(self._rpc, self.block)

    def _reported_seeds(self, events: Iterable[ContractEvent]) -> dict[int, str]:
        numbers = sorted({event.seed_block for event in events if isinstance(event, RoundRequested)})
        calls = {ViewCall("BlockhashRandomness", "seedOf", (number,)): SeedView for number in numbers}
        try:
            views = self.views(calls, self._deployment.randomness).values()
        except ContractRevertError:
            # A consortium's own contract may revert for old seeds. The verdict lists each as not checked.
            return {}
        return {
            n: view.seed for n, view in zip(numbers, views, strict=True) if view.status is SeedStatus.READY
        }

    # Blocks and logs

    def read_block(self, number: int) -> BlockStamp:
        """Return a block's hash and timestamp. Raises ``ChainError``."""
        return self._blocks({number})[number]

    def _blocks(self, numbers: set[int]) -> dict[int, BlockStamp]:
        ordered = sorted(numbers)
        headers = retry_missing(lambda: self._rpc.headers(ordered))
        return dict(zip(ordered, map(_block, headers, ordered), strict=True))

    def _events(self, last: int) -> tuple[LoggedEvent, ...]:
        """Return all events of the contracts up to a block, in chain order."""
        old = self.history
        if old is None or old.block > last or self.read_block(old.block).hash != old.block_hash:
            self.history = None
            return self._search_events(range(self._deployment.block, last + 1))
        return old.events + self._search_events(range(old.block + 1, last + 1))

    def _search_events(self, blocks: range) -> tuple[LoggedEvent, ...]:
        decoder, addresses = EventDecoder(self._deployment), emitter_addresses(self._deployment)

        def search() -> tuple[LoggedEvent, ...]:
            ranges = iter_log_ranges(self._rpc, addresses, [decoder.state_changing_topics], blocks)
            return _decode_logs(decoder, (log for _, logs in ranges for log in logs))

        return retry_missing(search)


def _decode_logs(decoder: EventDecoder, logs: Iterable[Log]) -> tuple[LoggedEvent, ...]:
    found: dict[tuple[int, int], LoggedEvent | None] = {}
    for log in logs:
        if (position := parse_position(log)) in found:
            raise ChainError(f"the endpoint gave the log at {position} twice")
        found[position] = _decoded(decoder, log, block=position[0])
    return tuple(log for _, log in sorted(found.items()) if log is not None)


def _decoded(decoder: EventDecoder, log: Log, block: int) -> LoggedEvent | None:
    topics, data = parse_log(log)
    if log.get("removed"):
        raise ChainError("the endpoint gave a log that was removed")
    if len(topics) > _MAX_TOPICS or len(data) > _MAX_LOG_DATA_BYTES:
        raise ChainError("the endpoint gave a log that is larger than any the contracts emit")
    try:
        event = decoder.decode(log["address"], topics, data)
    except InvalidLogError as error:
        raise ChainError(f"the endpoint gave an unusable log: {error}") from error
    return LoggedEvent(event, block) if event is not None else None


def _block(block: dict[str, Any], number: int) -> BlockStamp:
    block_hash = str(block.get("hash")).lower()
    if not is_digest(block_hash):
        raise ChainError(f"the endpoint gave no hash for block {number}")
    time_unix_s = parse_quantity(block.get("timestamp"), "time of a block")
    if time_unix_s > _LAST_UNIX_S:
        raise ChainError(f"the endpoint reports an implausible timestamp for block {number}")
    return BlockStamp(hash=block_hash, time_unix_s=time_unix_s)
