// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Attestation, Commit, Opening, Proposal, Reveal} from "../Messages.sol";
import {Header, Results, Seat} from "../RoundState.sol";
import {Fault, Phase, Standing} from "../Types.sol";
import {IGoverned} from "./IGoverned.sol";
import {IRandomness} from "./IRandomness.sol";
import {IRegistry} from "./IRegistry.sol";
import {ITasks} from "./ITasks.sol";

/// The rounds: phases, messages and points. EIP-712: domain `Collegium`, version `2`, this contract. Messages are signed
/// by the node's signing key (an account, or an ERC-1271 contract that answers within 100,000 gas); anyone relays them.
///
/// A phase takes messages up to and including its deadline. `advance` ends it when all are in, or after the deadline:
///
/// - Requested → Training; Aborted if the seed is lost or the deadline has passed.
/// - Training → Opening → Committing; each Aborted if nobody answered.
/// - Committing → Revealing → Attesting → Final; each Aborted unless more than half of the drawn voters answered.
/// - If the tally accepts nothing: Aborted if any proposal is Unscored or all are Forfeited, else Rejected.
/// - Aborted unless most drawn voters attest one digest; Final if their scores have an effect ≥ 0, else Rejected.
///
/// "The proposals" are the opened ones, ascending by node. Messages carry the round's `context`, the first 16 bytes of
/// keccak256(abi.encode(…)) of
///
/// - Training and Opening: chain id, this contract, task, round, parent digest, seed, proposers, voters;
/// - Committing and Revealing: the last context, the proposals' nodes, their adapter digests;
/// - Attesting: the last context, the proposals' standings, their effects.
///
/// It is 0 while Requested, and a closed round keeps its last one.
interface IRounds is IGoverned {
    /// `seats` ascend.
    event RoundRequested(
        uint64 indexed task,
        uint32 indexed round,
        bytes32 parentDigest,
        uint64 seedBlock,
        uint64 deadline,
        address[] seats
    );
    /// Both lists are in the order of the draw.
    event Drawn(uint64 indexed task, uint32 indexed round, bytes32 seed, address[] proposers, address[] voters);
    /// At every change after Requested. `deadline` is 0 of a closed round.
    event PhaseChanged(uint64 indexed task, uint32 indexed round, Phase phase, bytes16 context, uint64 deadline);
    event Proposed(uint64 indexed task, uint32 indexed round, address indexed node, bytes32 seal, bytes signature);
    /// The report's digest is kept nowhere else.
    event Opened(
        uint64 indexed task, uint32 indexed round, address indexed node, bytes32 adapterDigest, bytes32 reportDigest
    );
    event Committed(
        uint64 indexed task, uint32 indexed round, address indexed node, bytes32 commitment, bytes signature
    );
    /// `scores` follow the proposals.
    event Revealed(uint64 indexed task, uint32 indexed round, address indexed node, int32[] scores, bytes32 salt);
    /// The arrays follow the proposals.
    event Tallied(
        uint64 indexed task, uint32 indexed round, address[] nodes, Standing[] standings, int32[] effectsMicronats
    );
    /// `score` is what the aggregate adds to the parent, in millionths of a nat.
    event Attested(
        uint64 indexed task,
        uint32 indexed round,
        address indexed node,
        bytes32 aggregateDigest,
        int32 score,
        bytes signature
    );
    /// At every close: the nodes with points or a fault, ascending. Points go to the node's group.
    event Settled(uint64 indexed task, uint32 indexed round, address[] nodes, int32[] points, Fault[] faults);
    /// `parentDigest` is what the next round starts from.
    event RoundClosed(uint64 indexed task, uint32 indexed round, Phase phase, bytes32 parentDigest, uint64 closedAt);
    /// The round's points are taken back.
    event RoundVoided(uint64 indexed task, uint32 indexed round);
    /// An item of a batch was refused; `reason` is the selector of its error.
    event RelaySkipped(uint256 indexed index, bytes32 indexed messageHash, bytes4 reason);

    /// Opens the next round and freezes its seats; the helper, or the account or signing key of an eligible node. A node is
    /// eligible if it is admitted, approves, has waited out its notice, and passes the gate.
    function requestRound(uint64 task) external returns (uint32 round);
    /// Ends the open round's phase; anyone. Reverts `NotDue` if it is neither complete nor past its deadline.
    function advance(uint64 task) external returns (Phase phase);
    /// Closes the open round, if there is one, as Aborted without faults; the tasks contract only.
    function abort(uint64 task) external;
    /// Takes a final round's points back, within the appeal window; council only. Its model and its faults stay.
    function voidRound(uint64 task, uint32 round) external;

    /// Binds a drawn proposer to an adapter that it does not name yet.
    function propose(Proposal calldata proposal, bytes calldata signature) external;
    /// Shows the digests behind a seal. The adapter may not repeat the parent.
    function open(Opening calldata opening) external;
    /// Binds a drawn voter to scores that it does not show yet.
    function commit(Commit calldata message, bytes calldata signature) external;
    /// Shows the scores behind a commitment: one for each proposal, within ±8 nats or a sentinel. The voter's score of its
    /// own proposal is ignored.
    function reveal(Reveal calldata message) external;
    /// Records a drawn voter's word on the aggregate.
    function attest(Attestation calldata attestation, bytes calldata signature) external;
    /// Relays encoded calls of the five functions above. What is refused is skipped with an event, so that nobody can
    /// spoil a batch by sending one of its items first.
    function relay(bytes[] calldata messages) external;

    /// Whether `advance(task)` would move the open round now.
    function isDue(uint64 task) external view returns (bool);
    /// The group's balance in the task.
    function pointsOf(uint64 task, uint64 group) external view returns (int64);
    /// The sum of the task's balances above 0.
    function earnedOf(uint64 task) external view returns (uint64);
    /// A round is open while the two differ.
    function progressOf(uint64 task) external view returns (uint32 requested, uint32 closed);
    /// What the next round starts from.
    function parentOf(uint64 task) external view returns (bytes32);
    /// Whom a request would seat now, ascending.
    function nextSeatsOf(uint64 task) external view returns (address[] memory);
    /// Whom the round's request has seated, ascending.
    function seatsOf(uint64 task, uint32 round) external view returns (address[] memory);
    /// What `Settled` said; nothing before the round is closed.
    function resultsOf(uint64 task, uint32 round) external view returns (Results memory);
    /// As stored. The Lens shows a whole round in one call.
    function headerOf(uint64 task, uint32 round) external view returns (Header memory header, bytes32 aggregateDigest);
    /// As stored; empty for a node that was not drawn.
    function seatOf(uint64 task, uint32 round, address node) external view returns (Seat memory, bytes32 attested);
    function registry() external view returns (IRegistry);
    function tasks() external view returns (ITasks);
    function randomness() external view returns (IRandomness);
}
