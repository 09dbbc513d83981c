"""Typed access to the contracts through web3: views, calldata and events.

Hub and nodes use this module. The verifier has an independent reader that does not need web3.
"""

from collections.abc import Mapping
from functools import cache
from typing import Any, Literal, TypeVar

from eth_abi.exceptions import EncodingError
from eth_utils.address import to_checksum_address

from collegium.common.chain.client import Rpc
from collegium.common.chain.logs import Log, parse_log
from collegium.common.chain.safe_web3 import Contract, Web3Exception, open_web3
from contracts.protocol import abi
from contracts.protocol.abi import ContractName
from contracts.protocol.codec import DECODING_ERRORS, from_abi_value, to_abi_value
from contracts.protocol.events import EVENTS, ContractEvent, InvalidLogError
from contracts.protocol.views import InvalidViewError, NodeView, RoundView, TaskView, calldata, load_function
from contracts.sanitize import sanitize_excerpt

_T = TypeVar("_T")
_LOG_POSITION_FIELDS = ("logIndex", "transactionIndex", "transactionHash", "blockHash", "blockNumber")
"""web3 requires these keys in a log and only copies them. Callers validate the ones they use."""


class ContractReader:
    """Calls the contracts' view functions. Creating it does no network I/O.

    Every method may raise ``ChainError``, ``ContractRevertError`` or ``InvalidViewError``.

    Args:
        rpc: The connection to the chain.
        addresses: The address of each contract, usually ``Deployment.addresses``.
        block: The block whose state is read.
    """

    def __init__(
        self, rpc: Rpc, addresses: Mapping[ContractName, str], block: Literal["latest", "pending"] = "latest"
    ) -> None:
        self._web3 = open_web3(rpc)
        self._addresses = {name: to_checksum_address(each) for name, each in addresses.items()}
        self._block = block

    def task(self, task: int) -> TaskView:
        """Return a task. The call reverts with ``TaskUnknown`` if it does not exist."""
        return self.read(TaskView, "Lens", "taskOf", task)

    def round(self, task: int, round_number: int) -> RoundView:
        """Read a round's on-chain state. Its phase is ``NONE`` if the round does not exist yet."""
        return self.read(RoundView, "Lens", "roundOf", task, round_number)

    def node(self, node: str) -> NodeView:
        """Return a node's on-chain registration: its signing address, its group, and if it is admitted."""
        return self.read(NodeView, "Registry", "nodeOf", node)

    def read(self, kind: type[_T], contract: ContractName, function: str, *arguments: object) -> _T:
        """Return a view function's decoded result: ``read(int, "Rounds", "pointsOf", task, group)``.

        Args:
            kind: The result type: a dataclass that mirrors the struct, a number, a string or a tuple.
            contract: The contract to call.
            function: The function's Solidity name.
            *arguments: Its arguments, as for ``encode_function``.

        Raises:
            InvalidViewError: The deployment lacks the contract, or the result cannot be decoded.
            ChainError: The endpoint failed, or the call reverted (``ContractRevertError``).
        """
        if contract not in self._addresses:
            raise InvalidViewError(f"this deployment has no {contract}")
        # Not through a contract object, which resolves the ABI anew in every call and so triples its cost.
        call: Any = {"to": self._addresses[contract], "data": calldata(contract, function, *arguments)}
        data, (_, _, outputs) = self._web3.eth.call(call, self._block), load_function(contract, function)
        try:
            values = self._web3.codec.decode(outputs, data)
            result: _T = from_abi_value(kind, values[0] if len(outputs) == 1 else values)
        except DECODING_ERRORS as error:
            raise InvalidViewError(
                f"the result of {contract}.{function} cannot be decoded: {sanitize_excerpt(str(error))}"
            ) from error
        return result


class LogDecoder:
    """Decodes JSON-RPC logs into the dataclasses of ``contracts.protocol.events``.

    Args:
        addresses: The address of each contract, usually ``Deployment.addresses``.
    """

    def __init__(self, addresses: Mapping[ContractName, str]) -> None:
        self._names = {address.lower(): name for name, address in addresses.items() if name in EVENTS}

    def decode(self, log: Log, only: type[ContractEvent] | None = None) -> ContractEvent | None:
        """Return the event in a log, or None if it is not a protocol event or not of the type ``only``.

        Raises:
            InvalidLogError: The log does not have the shape of the event that its topic names.
            ChainError: Its topics or data are not hex strings.
        """
        topics, data = parse_log(log)
        name = self._names.get(log["address"].lower())
        kind = _event_types(name).get(topics[0]) if name and topics else None
        if name is None or kind is None or only not in (None, kind):
            return None
        event = _load_contract(name).events[kind.__name__]
        entry: Any = dict.fromkeys(_LOG_POSITION_FIELDS) | log | {"topics": topics, "data": data}
        try:
            values = event.process_log(entry)["args"]
            result: ContractEvent = from_abi_value(
                kind, _to_tuples([values[each["name"]] for each in event.abi["inputs"]])
            )
        except (Web3Exception, *DECODING_ERRORS) as error:
            raise InvalidLogError(
                f"a log is not a valid {kind.__name__} event: {sanitize_excerpt(str(error))}"
            ) from error
        return result


def encode_function(contract: ContractName, function: str, *arguments: object) -> str:
    """Return the calldata of a function call as a 0x-prefixed hex string.

    Args:
        contract: The contract that declares the function.
        function: The function's Solidity name.
        *arguments: Its arguments. Addresses and bytes are hex strings; a pydantic model stands for a struct.

    Raises:
        ValueError: The arguments do not match the function's parameters.
    """
    try:
        return str(_load_contract(contract).encode_abi(function, to_abi_value(arguments)))
    except (Web3Exception, EncodingError) as error:
        raise ValueError(f"{contract}.{function} takes other types or ranges") from error


def encode_deployment(contract: ContractName, *arguments: object, **libraries: str) -> str:
    """Return the data of the transaction that creates a contract: linked bytecode and constructor arguments.

    Args:
        contract: The contract to create.
        *arguments: The constructor's arguments, as for ``encode_function``.
        **libraries: The address of each library that the contract links to.

    Raises:
        LibraryLinkError: The libraries are not exactly the required ones, or an address is invalid.
    """
    artifact = abi.load(contract).link(libraries)
    factory = open_web3(None).eth.contract(abi=list(artifact.abi), bytecode=artifact.bytecode)
    data: str = factory.constructor(*to_abi_value(arguments)).data_in_transaction
    return data


def encode_topics(contract: ContractName, event: str, **indexed: object) -> list[object]:
    """Return the ``topics`` filter of ``eth_getLogs`` for an event.

    Args:
        contract: The contract that emits the event.
        event: The event's Solidity name.
        **indexed: The required values of indexed parameters, by their Solidity names.
    """
    builder = _load_contract(contract).events[event].build_filter()
    for name, value in indexed.items():
        builder.args[name].match_single(value)
    return list(builder.topics)


@cache
def _load_contract(name: ContractName) -> type[Contract]:
    """Return a contract object without address or connection, for encoding and decoding."""
    return open_web3(None).eth.contract(abi=list(abi.load(name).abi))


@cache
def _event_types(name: ContractName) -> Mapping[bytes, type[ContractEvent]]:
    events = _load_contract(name).events
    return {bytes.fromhex(events[kind.__name__].topic[2:]): kind for kind in EVENTS[name]}


def _to_tuples(value: object) -> object:
    """Convert web3's lists and named structs to nested tuples."""
    if isinstance(value, dict):
        value = list(value.values())
    return tuple(map(_to_tuples, value)) if isinstance(value, list | tuple) else value
