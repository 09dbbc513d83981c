"""Checks the seeds of draws as far as the chain and the source of randomness allow, and reports the rest."""

from collegium.verify.comparison import Comparison, build_mismatch
from collegium.verify.facts import TaskFacts
from collegium.verify.verdict import Suspect
from contracts.protocol.events import ContractEvent, Drawn, RoundRequested

_SEED_WINDOW_BLOCKS = 256
"""The EVM's ``blockhash`` covers only this many recent blocks."""


def report_seed_limits(facts: TaskFacts, compare: Comparison) -> None:
    """Note in ``compare`` each reason why the seeds that select a round's nodes cannot be fully verified.

    The reasons are a custom randomness contract, and a chain whose contracts see other block hashes than its
    RPC reports, such as Arbitrum.
    """
    deployment, semantics = facts.deployment, facts.block_semantics
    if deployment.has_custom_randomness:
        compare.note_unchecked(
            f"whether anybody can predict or choose the seeds: {deployment.randomness} is the consortium's "
            f"own source of randomness. Its code has the hash {deployment.randomness_code_hash}, but what "
            "that code does, its storage and the contracts it calls are unknown to the verifier"
        )
    if not semantics.hashes_match:
        differing = "blockhash" if semantics.numbers_match else "block.number and blockhash"
        compare.note_unchecked(
            f"the seeds against the chain's blocks: the endpoint claims that contracts see other values of "
            f"{differing} than its RPC reports, as on Arbitrum and Orbit chains. If chain "
            f"{deployment.chain_id} is no such chain, the endpoint lies: ask another"
        )


def expected_seed_block(facts: TaskFacts, request_block: int, event: ContractEvent | None) -> int:
    """Return the number of the block that must supply a round's random seed: the one after its request.

    Args:
        facts: The chain data read from the RPC endpoint.
        request_block: The block in which the round was started.
        event: The request's event. Its ``seed_block`` is returned on chains whose ``block.number`` differs
            from the RPC's.
    """
    if not facts.block_semantics.numbers_match and isinstance(event, RoundRequested):
        return event.seed_block
    return request_block + 1


def is_seed_missed(
    facts: TaskFacts, seed_block: int, block: int, event: ContractEvent | None, *, is_late: bool
) -> bool:
    """Return whether a round must abort because the random seed for selecting its nodes is unavailable.

    That is so if the seed block is over 256 blocks old, or its hash is still unknown after the deadline. With
    a custom randomness contract or nonstandard block numbers, it only tests that ``event`` is not a draw.

    Args:
        facts: The chain data read from the RPC endpoint.
        seed_block: The seed block in the round's request.
        block: The block in which the phase ends.
        event: The event that ends it.
        is_late: Whether the phase's deadline has passed.
    """
    if facts.deployment.has_custom_randomness or not facts.block_semantics.numbers_match:
        # The RPC's block numbers do not tell when this seed expires, so rely on the event.
        return not isinstance(event, Drawn)
    return block > seed_block + _SEED_WINDOW_BLOCKS or (is_late and block <= seed_block)


def expected_seed(
    facts: TaskFacts,
    compare: Comparison,
    round_number: int,
    seed_block: int,
    block: int,
    event: ContractEvent | None,
) -> str:
    """Return the seed that must have selected a round's nodes: normally the hash of ``seed_block``.

    With a custom randomness contract or nonstandard block hashes, it returns the event's own seed after
    comparing it with that contract's, or noting it as unchecked if the contract no longer reports it.

    Args:
        facts: The chain data read from the RPC endpoint.
        compare: Collects the facts that agree, and those that cannot be checked.
        round_number: The round that is drawn.
        seed_block: The seed block in the round's request.
        block: The block of the draw.
        event: The next event of that block.

    Raises:
        MismatchError: The draw is too early or missing, or the source of randomness reports another seed.
    """
    if facts.block_semantics.numbers_match and not facts.deployment.has_custom_randomness:
        compare.require("the draw comes after the seed's block", block > seed_block, round_number)
        if facts.block_semantics.hashes_match:
            return facts.blocks[seed_block].hash
    if not isinstance(event, Drawn):
        found = event and type(event).__name__
        raise build_mismatch("the next event", expected="Drawn", found=found, round_number=round_number)
    if (reported := facts.reported_seeds.get(seed_block)) is None:
        compare.note_unchecked(
            f"round {round_number}: the seed: the source of randomness no longer reports it"
        )
    else:
        compare.assert_equal(
            "the seed, according to the source of randomness",
            expected=reported,
            found=event.seed,
            round_number=round_number,
            # A custom randomness contract can change a seed later; ``BlockhashRandomness`` cannot.
            suspect=Suspect.DEPLOYMENT if facts.deployment.has_custom_randomness else Suspect.ENDPOINT,
        )
    return event.seed
