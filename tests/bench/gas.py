"""Measures the gas cost of the protocol with real transactions on Anvil.

The scenario is a task's first round, so every storage slot is written for the first time. It has eight nodes,
four proposers and eight voters. Each transaction carries one ECDSA-signed message and is sent by a relayer.

Values are the receipts' ``gasUsed``, including the 21,000 base cost and calldata. A message's value is the
maximum of its kind in the round. A round's value is the sum of all transactions from request to close; with a
treasury, it also includes the booking and the proposers' claims.
"""

import json
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, cast

from eth_abi.abi import decode, encode
from eth_utils.abi import function_abi_to_4byte_selector, get_abi_input_types, get_abi_output_types
from eth_utils.crypto import keccak
from web3.types import Nonce
from web3.utils.address import get_create_address

from collegium.common.chain.safe_web3 import Account
from contracts.protocol.messages import ZERO_ADDRESS
from contracts.protocol.phase import Phase
from contracts.protocol.terms import DEFAULT_TERMS
from tests.bench._rows import Row
from tests.bench._size import TINY
from tests.chain.anvil import Anvil, running_anvil
from tests.support.paths import REPOSITORY

EVM = REPOSITORY / "contracts" / "evm"
SNAPSHOT = EVM / "gas.json"
TARGETS = {
    "proposal": 130_000,
    "commit": 70_000,
    "reveal4": 110_000,
    "attestation": 90_000,
    "round8": 4_000_000,
    "round8_money": 5_500_000,
}
MAX_TRANSACTION_GAS = 2**24
"""EIP-7825."""
VOTERS = 8
PROPOSERS = 4
TOKEN = 10**18
# Anvil's unlocked accounts. No governance action is measured, so a plain account acts as the council.
DEPLOYER, COUNCIL, RELAYER = range(3)
RECEIPT_TIMEOUT_S = 30.0
DAY_S = 86_400
FOREVER_S = 2**63
SPEC_DIGEST = keccak(b"spec")
INITIAL_ADAPTER_DIGEST = keccak(b"genesis")
TASK = 1


class Chain:
    """Contracts on a fresh Anvil, called from unlocked accounts. Records the gas of labelled transactions."""

    def __init__(self, anvil: Anvil) -> None:
        self.anvil = anvil
        self.accounts: list[Any] = anvil.rpc("eth_accounts")
        self.abis: dict[str, dict[str, Any]] = {}
        self.addresses: dict[str, str] = {}
        self.costs: dict[str, list[int]] = defaultdict(list)

    def deploy(self, name: str, *arguments: object) -> str:
        """Deploy a contract from its committed artifact. Linked libraries must already be deployed."""
        artifact = json.loads((EVM / "artifacts" / f"{name}.json").read_text())
        code = artifact["bytecode"]
        for library, offsets_bytes in artifact["linkReferences"].items():
            address = self.addresses[library][2:].lower()
            for offset_bytes in offsets_bytes:
                start = 2 + 2 * offset_bytes
                code = code[:start] + address + code[start + 40 :]
        constructors = [entry for entry in artifact["abi"] if entry["type"] == "constructor"]
        types = get_abi_input_types(constructors[0]) if constructors else []
        receipt = self._transact(DEPLOYER, None, code + encode(types, arguments).hex())
        self.abis[name] = {entry["name"]: entry for entry in artifact["abi"] if entry["type"] == "function"}
        self.addresses[name] = receipt["contractAddress"]
        return self.addresses[name]

    def send(self, sender: int, contract: str, function: str, *arguments: object, label: str = "") -> None:
        """Send a transaction; raise if it reverts."""
        receipt = self._transact(sender, self.addresses[contract], self._data(contract, function, arguments))
        if label:
            self.costs[label].append(int(receipt["gasUsed"], 16))

    def read(self, contract: str, function: str, *arguments: object) -> Any:
        """Call a view and return its value, or a tuple if there are several."""
        call = {"to": self.addresses[contract], "data": self._data(contract, function, arguments)}
        types = get_abi_output_types(self.abis[contract][function])
        values = decode(types, bytes.fromhex(self.anvil.rpc("eth_call", call, "latest")[2:]))
        return values[0] if len(values) == 1 else values

    def round(self) -> dict[str, Any]:
        """Return the fields of the task's first round, read from the Lens contract."""
        names = [field["name"] for field in self.abis["Lens"]["roundOf"]["outputs"][0]["components"]]
        return dict(zip(names, self.read("Lens", "roundOf", TASK, 1), strict=True))

    def sign_and_relay(
        self, contract: str, function: str, key: str, *fields: object, label: str = ""
    ) -> None:
        """Sign the function's message with the key, and send it from the relayer."""
        struct = self.abis[contract][function]["inputs"][0]
        signed = Account.unsafe_sign_hash(self._digest(contract, struct, fields), key)
        self.send(RELAYER, contract, function, fields, bytes(signed.signature), label=label)

    def _digest(self, contract: str, struct: Mapping[str, Any], fields: tuple[object, ...]) -> bytes:
        types = [component["type"] for component in struct["components"]]
        named = ",".join(f"{component['type']} {component['name']}" for component in struct["components"])
        name = struct["internalType"].removeprefix("struct ")
        message = keccak(keccak(text=f"{name}({named})") + encode(types, fields))
        kind = "EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)"
        domain = (keccak(text=kind), keccak(text="Collegium"), keccak(text="5"))
        chain_id = int(self.anvil.rpc("eth_chainId"), 16)
        where = encode(
            ["bytes32", "bytes32", "bytes32", "uint256", "address"],
            [*domain, chain_id, self.addresses[contract]],
        )
        return keccak(b"\x19\x01" + keccak(where) + message)

    def _data(self, contract: str, function: str, arguments: tuple[object, ...]) -> str:
        entry = self.abis[contract][function]
        data = function_abi_to_4byte_selector(entry) + encode(get_abi_input_types(entry), arguments)
        return "0x" + data.hex()

    def _transact(self, sender: int, to: str | None, data: str) -> dict[str, Any]:
        transaction = {"from": self.accounts[sender], "data": data, "gas": hex(20_000_000)}
        if to is not None:
            transaction["to"] = to
        receipt = self._receipt(self.anvil.rpc("eth_sendTransaction", transaction))
        if int(receipt["status"], 16) != 1:
            raise RuntimeError(f"a transaction of the benchmark reverted: {receipt['transactionHash']}")
        return receipt

    def _receipt(self, transaction_hash: str) -> dict[str, Any]:
        deadline_s = time.monotonic() + RECEIPT_TIMEOUT_S
        while time.monotonic() < deadline_s:
            receipt: dict[str, Any] | None = self.anvil.rpc("eth_getTransactionReceipt", transaction_hash)
            if receipt is not None:
                return receipt
            time.sleep(0.01)
        raise RuntimeError(f"no receipt of {transaction_hash} in {RECEIPT_TIMEOUT_S} s")


def run() -> list[Row]:
    """Return the rows of ``gas``."""
    how = "gasUsed of transactions on Anvil, 21,000 and calldata included"
    rows = [
        Row.at_most(f"gas.{name}", value, "gas", TARGETS[name], f"{how}: {what}")
        for name, (value, what) in _gas_costs().items()
    ]
    for networks in (16,) if TINY else (16, 32, 64):
        costs = measure_default_round(networks)
        what = f"{how}: the largest of a round with the default terms, which takes {sum(costs)} in all"
        rows.append(Row.at_most(f"gas.largest{networks}", max(costs), "gas", MAX_TRANSACTION_GAS, what))
    return rows


def _gas_costs() -> dict[str, tuple[int, str]]:
    """Return each row's gas and a description of what it includes."""
    rounds = {"round8": _measure(has_money=False), "round8_money": _measure(has_money=True)}
    results = {
        name: (max(rounds["round8"][name]), "the most expensive of its kind in the round")
        for name in ("proposal", "commit", "reveal4", "attestation")
    }
    for name, costs in rounds.items():
        parts = ", ".join(f"{label} {sum(spent)} in {len(spent)}" for label, spent in costs.items())
        results[name] = (sum(map(sum, costs.values())), parts)
    return results


def measure_default_round(networks: int) -> list[int]:
    """Return the gas of each transaction of a first round with a treasury and the default roles."""
    proposers, voters = (min(networks, cast("int", DEFAULT_TERMS[name])) for name in ("proposers", "voters"))
    costs = _measure(has_money=True, proposers=proposers, voters=voters)
    return [gas for spent in costs.values() for gas in spent]


def _measure(*, has_money: bool, proposers: int = PROPOSERS, voters: int = VOTERS) -> Mapping[str, list[int]]:
    """Return the gas of every transaction in one round, by label."""
    with tempfile.TemporaryDirectory() as folder, running_anvil(Path(folder) / "anvil.log") as anvil:
        chain = Chain(anvil)
        _deploy(chain)
        keys = _admit(chain, chain.addresses["Treasury"] if has_money else ZERO_ADDRESS, proposers, voters)
        if has_money:
            _pay_in(chain, keys)
        _round(chain, keys)
        if has_money:
            _pay_out(chain, len(keys))
        return chain.costs


def _deploy(chain: Chain) -> None:
    randomness = chain.deploy("BlockhashRandomness")
    chain.deploy("Settlement")
    registry = chain.deploy("Registry", chain.accounts[COUNCIL], chain.accounts[RELAYER])
    sent = int(chain.anvil.rpc("eth_getTransactionCount", chain.accounts[DEPLOYER], "latest"), 16)
    tasks = chain.deploy("Tasks", registry, get_create_address(chain.accounts[DEPLOYER], Nonce(sent + 1)), 60)
    rounds = chain.deploy("Rounds", registry, tasks, randomness)
    chain.deploy("Lens", rounds)
    chain.deploy("Treasury", rounds, chain.deploy("TestToken", chain.accounts[COUNCIL]), 100 * TOKEN)


def _admit(chain: Chain, gate: str, proposers: int, voters: int) -> dict[str, str]:
    """Admit the nodes and have them approve a task of three rounds; return their signing keys."""
    keys: dict[str, str] = {}
    for number in range(1, max(proposers, voters) + 1):
        signer = Account.from_key(number.to_bytes(32, "big"))
        node = Account.from_key((number + 10**9).to_bytes(32, "big")).address.lower()
        keys[node] = signer.key.hex()
        chain.send(COUNCIL, "Registry", "admit", node, signer.address, number)
    terms = (
        SPEC_DIGEST, INITIAL_ADAPTER_DIGEST, 3, proposers, voters, len(keys), 250_000, 2, 5_000,
        400, 300, 100, 200, DAY_S, DAY_S, 0, 0, gate,
    )  # fmt: skip
    chain.send(COUNCIL, "Tasks", "createTask", terms)
    terms_digest = keccak(encode(get_abi_input_types(chain.abis["Tasks"]["createTask"]), [terms]))
    for node, key in keys.items():
        chain.sign_and_relay("Tasks", "approve", key, node, TASK, terms_digest, bytes(32), 0, FOREVER_S)
    return keys


def _pay_in(chain: Chain, nodes: Iterable[str]) -> None:
    chain.send(COUNCIL, "TestToken", "approve", chain.addresses["Treasury"], 10_000 * TOKEN)
    chain.send(COUNCIL, "Treasury", "fund", TASK, 3000 * TOKEN)
    for node in nodes:
        chain.send(COUNCIL, "Treasury", "deposit", TASK, node)


def _pay_out(chain: Chain, groups: int) -> None:
    chain.send(RELAYER, "Treasury", "book", TASK, label="booking")
    chain.send(COUNCIL, "Tasks", "cancel", TASK)
    chain.anvil.rpc("evm_increaseTime", 2 * DAY_S)
    chain.anvil.mine(1)
    for group in range(1, groups + 1):
        if chain.read("Treasury", "claimableOf", TASK, group):
            chain.send(RELAYER, "Treasury", "claim", TASK, group, label="claim")


def _round(chain: Chain, keys: Mapping[str, str]) -> None:
    chain.send(RELAYER, "Rounds", "requestRound", TASK, label="request")
    chain.anvil.mine(2)
    context = _advance(chain, "draw")
    voters = chain.round()["voters"]
    sealed = {node: (keccak(text=node), keccak(b"report")) for node in chain.round()["proposers"]}
    for node, digests in sealed.items():
        seal = keccak(
            encode(["address", "bytes32", "bytes32", "bytes32"], [node, INITIAL_ADAPTER_DIGEST, *digests])
        )
        chain.sign_and_relay("Rounds", "propose", keys[node], node, TASK, 1, context, seal, label="proposal")
    _advance(chain, "to_opening")
    for node, digests in sealed.items():
        chain.send(RELAYER, "Rounds", "open", (node, TASK, 1, context, *digests), label="opening")
    context = _advance(chain, "to_committing")
    reveals = {}
    for voter, node in enumerate(voters):
        # All scores are positive, so that all proposers have something to claim.
        scores = [
            250_000 + 1000 * voter - 210_000 * index // (len(sealed) - 1) for index in range(len(sealed))
        ]
        salt = keccak(text=f"salt of {node}")
        reveals[node] = (node, TASK, 1, context, scores, salt)
        scores_hash = keccak(b"".join(encode(["int32"], [score]) for score in scores))
        commitment = keccak(
            encode(
                ["uint64", "uint32", "bytes16", "address", "bytes32", "bytes32"],
                [TASK, 1, context, node, scores_hash, salt],
            )
        )
        chain.sign_and_relay(
            "Rounds", "commit", keys[node], node, TASK, 1, context, commitment, label="commit"
        )
    _advance(chain, "to_revealing")
    for reveal in reveals.values():
        chain.send(RELAYER, "Rounds", "reveal", reveal, label="reveal4")
    context = _advance(chain, "tally")
    for score, node in enumerate(voters):
        fields = (node, TASK, 1, context, keccak(b"aggregate"), 1000 * score)
        chain.sign_and_relay("Rounds", "attest", keys[node], *fields, label="attestation")
    _advance(chain, "finalisation")
    if chain.round()["phase"] != Phase.FINAL:
        raise RuntimeError("the benchmark's round did not become final")


def _advance(chain: Chain, label: str) -> bytes:
    """Advance to the next phase and return its context."""
    chain.send(RELAYER, "Rounds", "advance", TASK, label=label)
    context: bytes = chain.round()["context"]
    return context


def write_snapshot() -> None:
    """Write the values to contracts/evm/gas.json, which a Forge test checks the contracts against."""
    results = {name: value for name, (value, _) in _gas_costs().items()}
    SNAPSHOT.write_text(f"{json.dumps(results, indent=2)}\n")


if __name__ == "__main__":
    write_snapshot()
