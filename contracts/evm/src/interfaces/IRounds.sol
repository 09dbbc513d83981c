// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Attestation, Commit, Opening, Proposal, Reveal} from "../Messages.sol";
import {Header, Participant, Results} from "../RoundState.sol";
import {Fault, Phase, Standing} from "../Types.sol";
import {IGoverned} from "./IGoverned.sol";
import {IRandomness} from "./IRandomness.sol";
import {IRegistry} from "./IRegistry.sol";
import {ITasks} from "./ITasks.sol";

/// @title IRounds
/// @notice The rounds of all tasks: their phases, the nodes' messages, and the points and faults that follow.
/// @dev Messages are EIP-712 typed data with the domain `Collegium`, version `5`, and this contract. The node's signing
/// key signs them: an account, or an ERC-1271 contract that responds within 100,000 gas. Anyone may submit them.
///
/// A phase accepts messages up to and including its deadline. `advance` ends it once all have arrived, or after the
/// deadline. With S seats, P drawn proposers, V drawn voters and the quorum Q = max(2, P - (S - 1) / 2):
///
/// - Requested → Training if the seed is ready, also after the deadline. Otherwise Aborted, and the task is paused.
/// - Training → Opening → Committing, each if at least Q proposers sent their message. Otherwise Aborted.
/// - Committing → Revealing → the tally, each if more than V/2 voters sent their message. Otherwise Aborted.
/// - The tally → Attesting if no proposal is Undecided, at least Q are Accepted, Refused or Broken, and at least
///   max(1, P - S / 2) are Accepted, or both of two seats. Rejected if too many are Refused or Broken for that; of
///   three seats, also if that is so without the missing proposal. Otherwise Aborted.
/// - Attesting → Aborted unless more than V/2 voters attested the same digest. Final if at least V/2, and at least two,
///   gave that digest a score of 0 or more. Rejected if too many gave it a negative score for that, or if the phase
///   was ended early. Otherwise Aborted.
///
/// Opened proposals are always listed ascending by proposer. Every message carries the round's `context`, which is the
/// first 16 bytes of `keccak256(abi.encode(...))` of:
///
/// - Training and Opening: chain id, this contract, task, round, parent digest, seed, proposers, voters.
/// - Committing and Revealing: the previous context, the opened proposals' nodes, their adapter digests.
/// - Attesting: the previous context, the opened proposals' standings, their effects.
///
/// The context is zero in Requested, and a closed round keeps its last one.
interface IRounds is IGoverned {
    // ---------------------------------------------------------------------------------------------------------- events

    /// @notice Emitted when a round is requested.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param parentDigest The digest that the round starts from.
    /// @param seedBlock The block that the seed will belong to.
    /// @param deadline The last second for which the round waits for its seed.
    /// @param seats The seated nodes, ascending.
    event RoundRequested(
        uint64 indexed task,
        uint32 indexed round,
        bytes32 parentDigest,
        uint64 seedBlock,
        uint64 deadline,
        address[] seats
    );

    /// @notice Emitted when the roles are drawn.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param seed The seed of the draw.
    /// @param proposers The proposers, in draw order.
    /// @param voters The voters, in draw order.
    event Drawn(uint64 indexed task, uint32 indexed round, bytes32 seed, address[] proposers, address[] voters);

    /// @notice Emitted at every change of phase after the request.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param phase The new phase.
    /// @param context The value that the messages of this phase must carry.
    /// @param deadline The last second of the phase. Zero if the round has closed.
    event PhaseChanged(uint64 indexed task, uint32 indexed round, Phase phase, bytes16 context, uint64 deadline);

    /// @notice Emitted when the helper announces that it will end a phase before its deadline.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param phase The current phase.
    /// @param earliestEnd The time from which it may do so.
    event EarlyEndAnnounced(uint64 indexed task, uint32 indexed round, Phase phase, uint64 earliestEnd);

    /// @notice Emitted when a node keeps its deadline. The phase can then no longer be ended early.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param phase The current phase.
    /// @param node The node.
    event DeadlineKept(uint64 indexed task, uint32 indexed round, Phase phase, address node);

    /// @notice Emitted when the helper ends a phase before its deadline. The events of the phase's end follow.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param phase The phase that ends.
    event PhaseEndedEarly(uint64 indexed task, uint32 indexed round, Phase phase);

    /// @notice Emitted when a sealed proposal is accepted.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param node The proposer.
    /// @param seal The seal.
    /// @param signature The signature of the node's signing key.
    event Proposed(uint64 indexed task, uint32 indexed round, address indexed node, bytes32 seal, bytes signature);

    /// @notice Emitted when a proposal is opened.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param node The proposer.
    /// @param adapterDigest The digest of the adapter.
    /// @param reportDigest The digest of the training report, which is not stored.
    event Opened(
        uint64 indexed task, uint32 indexed round, address indexed node, bytes32 adapterDigest, bytes32 reportDigest
    );

    /// @notice Emitted when a voter commits to its scores.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param node The voter.
    /// @param commitment The commitment.
    /// @param signature The signature of the node's signing key.
    event Committed(
        uint64 indexed task, uint32 indexed round, address indexed node, bytes32 commitment, bytes signature
    );

    /// @notice Emitted when a voter reveals its scores.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param node The voter.
    /// @param scores One score for each opened proposal.
    /// @param salt The salt of the commitment.
    event Revealed(uint64 indexed task, uint32 indexed round, address indexed node, int32[] scores, bytes32 salt);

    /// @notice Emitted when the votes are tallied, whichever phase follows.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param nodes The proposers of the opened proposals, ascending.
    /// @param standings The standing of each proposal.
    /// @param effectsMicronats The effect of each proposal.
    event Tallied(
        uint64 indexed task, uint32 indexed round, address[] nodes, Standing[] standings, int32[] effectsMicronats
    );

    /// @notice Emitted when a voter attests an aggregate.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param node The voter.
    /// @param aggregateDigest The digest of the aggregate.
    /// @param score The parent's loss minus the aggregate's loss, in micronats.
    /// @param signature The signature of the node's signing key.
    event Attested(
        uint64 indexed task,
        uint32 indexed round,
        address indexed node,
        bytes32 aggregateDigest,
        int32 score,
        bytes signature
    );

    /// @notice Emitted whenever a round closes.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param nodes The nodes that have points or a fault, ascending.
    /// @param points The points of each node. They are credited to its group.
    /// @param faults The fault of each node.
    event Settled(uint64 indexed task, uint32 indexed round, address[] nodes, int32[] points, Fault[] faults);

    /// @notice Emitted whenever a round closes, after `Settled`.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param phase Final, Rejected or Aborted.
    /// @param parentDigest The digest that the next round starts from.
    /// @param closedAt The time of the block.
    event RoundClosed(uint64 indexed task, uint32 indexed round, Phase phase, bytes32 parentDigest, uint64 closedAt);

    /// @notice Emitted for each voided round, newest first. Its points are taken back, and its parent is restored.
    /// @param task The task's number.
    /// @param round The round's number.
    event RoundVoided(uint64 indexed task, uint32 indexed round);

    /// @notice Emitted when the council withholds or releases a group's points.
    /// @param task The task's number.
    /// @param group The group's number.
    /// @param isWithheld False if they are released.
    /// @param reason The council's reason.
    event PointsWithheld(uint64 indexed task, uint64 indexed group, bool isWithheld, string reason);

    /// @notice Emitted when a call in a batch reverts.
    /// @param index The call's position in the batch.
    /// @param messageHash The keccak256 of the encoded call.
    /// @param reason The selector of the error.
    event RelaySkipped(uint256 indexed index, bytes32 indexed messageHash, bytes4 reason);

    // ------------------------------------------------------------------------------------------------------- lifecycle

    /// @notice Opens the task's next round and fixes its seats.
    /// @dev Only the helper, or the account or signing key of an eligible node. A node is eligible if it is admitted,
    /// approves the task, has served its notice period and passes the task's gate. During the enrolment period, only the
    /// helper may request the first round.
    /// @param task The task's number.
    /// @return round The new round's number.
    function requestRound(uint64 task) external returns (uint32 round);

    /// @notice Ends the current phase of the open round. Anyone may call it.
    /// @dev Reverts with `NotDue` if the phase is neither complete nor past its deadline.
    /// @param task The task's number.
    /// @return phase The new phase.
    function advance(uint64 task) external returns (Phase phase);

    /// @notice Announces that the current phase may end early, 60 seconds from now. Only the helper, once per phase.
    /// @param task The task's number.
    /// @param number The round's number.
    /// @param phase The round's current phase, from Training to Attesting.
    function announceEarlyEnd(uint64 task, uint32 number, Phase phase) external;

    /// @notice Cancels an announced early end. Only the account or signing key of a node whose message is missing.
    /// @param task The task's number.
    /// @param number The round's number.
    /// @param phase The round's current phase.
    /// @param node The node's account.
    function keepDeadline(uint64 task, uint32 number, Phase phase, address node) external;

    /// @notice Ends a phase at its announced time or later, without the messages that are missing. Only the helper.
    /// @dev Their senders get no fault for them, and take part in later phases as usual. Reverts with `NotEnoughSeats`
    /// unless `minSeats` seats remain without them, and with `WouldAbort` if the round would be aborted.
    /// @param task The task's number.
    /// @param number The round's number.
    /// @param phase The round's current phase, from Training to Attesting. A delayed call thus cannot end a later one.
    /// @return next The new phase.
    function endPhaseEarly(uint64 task, uint32 number, Phase phase) external returns (Phase next);

    /// @notice Closes the open round, if there is one, as Aborted and without faults. Only the tasks contract.
    /// @param task The task's number.
    function abort(uint64 task) external;

    /// @notice Takes back the model and the points of a Final or Rejected round, and of every later one.
    /// @dev Only the council, once, within `appealSeconds` of the round's close. An open round is aborted without
    /// faults. Voided rounds keep their faults and still count as played, and a task that has ended stays ended.
    /// @param task The task's number.
    /// @param round The round's number.
    function voidRound(uint64 task, uint32 round) external;

    /// @notice Withholds a group's past and future points in a task, or releases them. Funders get back their value.
    /// @dev Only the council, until `appealSeconds` after the task's end.
    /// @param task The task's number.
    /// @param group The group's number.
    /// @param isWithheld False to release them.
    /// @param reason The council's reason, of 1 to 1,024 bytes.
    function withholdPoints(uint64 task, uint64 group, bool isWithheld, string calldata reason) external;

    // -------------------------------------------------------------------------------------------------------- messages

    /// @notice Records a drawn proposer's seal, in Training.
    /// @param proposal The message.
    /// @param signature The signature of the node's signing key.
    function propose(Proposal calldata proposal, bytes calldata signature) external;

    /// @notice Records the adapter behind a seal, in Opening. It must differ from the parent.
    /// @param opening The message.
    function open(Opening calldata opening) external;

    /// @notice Records a drawn voter's commitment, in Committing.
    /// @param message The message.
    /// @param signature The signature of the node's signing key.
    function commit(Commit calldata message, bytes calldata signature) external;

    /// @notice Records the scores behind a commitment, in Revealing.
    /// @dev A voter's score of its own proposal is recorded, and never counted.
    /// @param message The message.
    function reveal(Reveal calldata message) external;

    /// @notice Records a drawn voter's attestation, in Attesting.
    /// @param attestation The message.
    /// @param signature The signature of the node's signing key.
    function attest(Attestation calldata attestation, bytes calldata signature) external;

    /// @notice Submits several messages in one transaction.
    /// @dev A call that reverts is skipped with `RelaySkipped`, so that nobody can make a batch fail by submitting one
    /// of its messages first.
    /// @param messages Encoded calls of `propose`, `open`, `commit`, `reveal` and `attest`.
    function relay(bytes[] calldata messages) external;

    // ----------------------------------------------------------------------------------------------------------- views

    /// @notice Checks whether the task's open round can be advanced.
    /// @param task The task's number.
    /// @return Whether `advance(task)` would succeed now.
    function isDue(uint64 task) external view returns (bool);

    /// @notice Returns the time from which the helper may end the current phase of the task's open round.
    /// @param task The task's number.
    /// @return Zero if it has not announced that, and a time after the deadline if a node has kept it.
    function earliestEndOf(uint64 task) external view returns (uint64);

    /// @notice Returns a group's balance in a task.
    /// @param task The task's number.
    /// @param group The group's number.
    /// @return The sum of its points in the rounds that are not voided, which can be negative. Zero while withheld.
    function pointsOf(uint64 task, uint64 group) external view returns (int64);

    /// @notice Returns the points that a task owes payment for.
    /// @param task The task's number.
    /// @return The sum of the positive balances that are not withheld.
    function earnedOf(uint64 task) external view returns (uint64);

    /// @notice Counts a task's rounds. A round is open while the two numbers differ.
    /// @param task The task's number.
    /// @return requested The number of requested rounds.
    /// @return closed The number of closed rounds.
    function progressOf(uint64 task) external view returns (uint32 requested, uint32 closed);

    /// @notice Returns the task's current model.
    /// @param task The task's number.
    /// @return The aggregate digest of the latest Final round that is not voided, or that of the initial adapter.
    function parentOf(uint64 task) external view returns (bytes32);

    /// @notice Returns the nodes that a request would seat now.
    /// @param task The task's number.
    /// @return The nodes, ascending.
    function nextSeatsOf(uint64 task) external view returns (address[] memory);

    /// @notice Returns the nodes that a round's request has seated.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @return The nodes, ascending.
    function seatsOf(uint64 task, uint32 round) external view returns (address[] memory);

    /// @notice Returns the points and faults of a round.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @return The contents of its `Settled` event. Empty until the round is closed.
    function resultsOf(uint64 task, uint32 round) external view returns (Results memory);

    /// @notice Returns the phase, counters and digests of a round.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @return The header. All zero if the round was never requested.
    function headerOf(uint64 task, uint32 round) external view returns (Header memory);

    /// @notice Returns a node's roles, messages and results in a round.
    /// @param task The task's number.
    /// @param round The round's number.
    /// @param node The node's account.
    /// @return The node's record. All zero if it was not drawn.
    function participantOf(uint64 task, uint32 round, address node) external view returns (Participant memory);

    /// @notice Returns the registry of nodes.
    /// @return The registry.
    function registry() external view returns (IRegistry);

    /// @notice Returns the contract that holds the terms and approvals.
    /// @return The tasks contract.
    function tasks() external view returns (ITasks);

    /// @notice Returns the source of the seeds.
    /// @return The source.
    function randomness() external view returns (IRandomness);
}
