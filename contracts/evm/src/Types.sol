// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

// A score: the voter holds bytes that match the digest, and they break the manifest or the magnitude limit.
int32 constant BROKEN_SCORE = type(int32).min;
// A score: the voter could not get bytes that match the digest.
int32 constant UNAVAILABLE_SCORE = type(int32).min + 1;
// Scores are clipped to ±8 nats.
int32 constant SCORE_LIMIT_MICRONATS = 8_000_000;
// The most points that a played round credits.
uint256 constant ROUND_POINTS = 1_000_000;
// A group's pay weight, unless the council has set another, and the highest that it can set.
uint16 constant DEFAULT_WEIGHT_PERCENT = 100;
uint16 constant MAX_WEIGHT_PERCENT = 10_000;
// The time between the announcement of an early end and that end, in which a node can keep its deadline.
uint64 constant GRACE_SECONDS = 60;
// Limits that keep every transaction within a block's gas.
uint256 constant MAX_PROPOSERS = 16;
uint256 constant MAX_VOTERS = 64;
uint256 constant MAX_SEATS = 256;
uint256 constant MAX_ROUNDS = 1000;

/// @notice The states of a round; `IRounds` describes the transitions. None: the round was never requested.
enum Phase {
    None,
    Requested,
    Training,
    Opening,
    Committing,
    Revealing,
    Attesting,
    Final,
    Rejected,
    Aborted
}

/// @notice The state of a seed: Pending until it is known, then Ready, and Lost once it can no longer be read.
enum SeedStatus {
    Pending,
    Ready,
    Lost
}

/// @notice The tally's result for a proposal. Its judges are the drawn voters without its proposer.
/// @dev The first that applies, in this order:
/// - Broken: more than half of the judges, and at least two, revealed BROKEN.
/// - Refused: more than half of the judges revealed BROKEN or a score below the negated tolerance.
/// - Accepted: at least half of the judges revealed a score at or above the negated tolerance.
/// - Undecided: the judges that did not reveal could have made it Accepted.
/// - Unscored: otherwise; too many judges revealed UNAVAILABLE.
///
/// One of two judges makes it Accepted alone only with a score above 0. If it passes the proposal with a lower score
/// and the other judge fails it, it is Refused.
/// If the other judge did not reveal, it decides alone.
enum Standing {
    None,
    Unscored,
    Refused,
    Accepted,
    Broken,
    Undecided
}

/// @notice What a node did wrong in a round, from least to most serious.
/// @dev Silent: it did not propose, open or commit. Unrevealed: it committed and did not reveal. Broken: its proposal
/// has that standing.
enum Fault {
    None,
    Silent,
    Unrevealed,
    Broken
}

/// @notice Everything that the council fixes for a task. An approval signs `keccak256(abi.encode(terms))`.
/// @param specDigest The SHA-256 of the specification of what is trained.
/// @param initialAdapterDigest The SHA-256 of the initial adapter, which is the first round's parent.
/// @param rounds The number of rounds to play. An aborted round does not count.
/// @param proposers The number of proposers to draw. With fewer seats, all are drawn.
/// @param voters The number of voters to draw. With fewer seats, all are drawn.
/// @param minSeats The fewest seats with which a round may be requested.
/// @param toleranceMicronats The largest loss increase that an accepted adapter may cause.
/// @param earlyStoppingRounds The number of stagnant rounds in a row that end the task. Zero for never.
/// @param minImprovementMicronats The lowest attested score that counts as an improvement.
/// @param trainingSeconds The longest duration of Requested, and of Training.
/// @param committingSeconds The longest duration of Committing.
/// @param revealingSeconds The longest duration of Opening, and of Revealing.
/// @param attestingSeconds The longest duration of Attesting.
/// @param appealSeconds How long the council may void a round, withhold points or waive a fine.
/// @param noticeSeconds How long a node waits for a seat if it was admitted after the task's creation.
/// @param enrolmentSeconds How long after the task's creation only the helper may request the first round.
/// @param notBefore The earliest time at which a round may be requested.
/// @param gate An `IEligibilityGate`, or zero for a task without money.
struct Terms {
    bytes32 specDigest;
    bytes32 initialAdapterDigest;
    uint32 rounds;
    uint8 proposers;
    uint8 voters;
    uint16 minSeats;
    uint32 toleranceMicronats;
    uint32 earlyStoppingRounds;
    uint32 minImprovementMicronats;
    uint32 trainingSeconds;
    uint32 committingSeconds;
    uint32 revealingSeconds;
    uint32 attestingSeconds;
    uint32 appealSeconds;
    uint32 noticeSeconds;
    uint32 enrolmentSeconds;
    uint64 notBefore;
    address gate;
}

/// @notice The mutable state of a task. A time is zero until its event has happened.
/// @param createdAt The time of the task's creation.
/// @param lastPlayedAt The time at which the latest Final or Rejected round closed.
/// @param endedAt The time at which the task ended.
/// @param roundsPlayed The number of Final and Rejected rounds.
/// @param stagnantRounds The number of stagnant rounds in a row, up to the latest played one. Voiding resets it.
/// @param abortsInARow The number of aborted rounds since the last played round or `unpause`.
/// @param isPaused Whether requests for rounds are refused.
/// @param isCancelled Whether the council has cancelled the task.
/// @param hasStoppedEarly Whether it has ended because the model no longer improved.
struct TaskStatus {
    uint64 createdAt;
    uint64 lastPlayedAt;
    uint64 endedAt;
    uint32 roundsPlayed;
    uint16 stagnantRounds;
    uint8 abortsInARow;
    bool isPaused;
    bool isCancelled;
    bool hasStoppedEarly;
}

/// @notice A node's entry in the registry.
/// @param node The node's account.
/// @param signer Its current signing key.
/// @param group The number of its group.
/// @param admitted Whether it is admitted now.
/// @param admittedAt The time of its latest admission.
struct NodeView {
    address node;
    address signer;
    uint64 group;
    bool admitted;
    uint64 admittedAt;
}

/// @notice A whole task, as the lens returns it.
/// @param terms Its terms.
/// @param createdAt The time of its creation.
/// @param endedAt The time at which it ended, or zero.
/// @param roundsRequested The number of requested rounds.
/// @param roundsClosed The number of closed rounds.
/// @param roundsPlayed The number of Final and Rejected rounds.
/// @param stagnantRounds The number of stagnant rounds in a row, up to the latest played one. Voiding resets it.
/// @param isPaused Whether requests for rounds are refused.
/// @param isCancelled Whether the council has cancelled it.
/// @param parentDigest The digest that the next round starts from.
/// @param approved The nodes that approve it, ascending.
struct TaskView {
    Terms terms;
    uint64 createdAt;
    uint64 endedAt;
    uint32 roundsRequested;
    uint32 roundsClosed;
    uint32 roundsPlayed;
    uint16 stagnantRounds;
    bool isPaused;
    bool isCancelled;
    bytes32 parentDigest;
    address[] approved;
}

/// @notice A proposal that is sealed and not opened.
/// @param node The proposer.
/// @param seal Its seal.
struct SealView {
    address node;
    bytes32 seal;
}

/// @notice An opened proposal.
/// @param node The proposer.
/// @param adapterDigest The digest of its adapter.
/// @param standing Its standing. None before the tally.
/// @param effectMicronats Its effect. Zero before the tally.
struct ProposalView {
    address node;
    bytes32 adapterDigest;
    Standing standing;
    int32 effectMicronats;
}

/// @notice The vote of a drawn voter.
/// @param node The voter.
/// @param committed Whether it has committed.
/// @param commitment Its commitment. Zero before it has committed, and once it has revealed.
/// @param revealed Whether it has revealed.
/// @param scores One score for each opened proposal. Empty until it has revealed.
struct VoteView {
    address node;
    bool committed;
    bytes32 commitment;
    bool revealed;
    int32[] scores;
}

/// @notice The attestation of a drawn voter.
/// @param node The voter.
/// @param attested Whether it has attested.
/// @param aggregateDigest The digest that it attested.
/// @param score The score that it attested, in micronats.
struct AttestationView {
    address node;
    bool attested;
    bytes32 aggregateDigest;
    int32 score;
}

/// @notice A node's result in a closed round.
/// @param node The node.
/// @param points Its points.
/// @param fault Its fault.
struct ResultView {
    address node;
    int32 points;
    Fault fault;
}

/// @notice A whole round, as the lens returns it. A field is zero or empty until it is known.
/// @param phase The current phase, or the outcome.
/// @param parentDigest The digest that the round starts from.
/// @param aggregateDigest The digest of the new model. Set only in a Final round.
/// @param seedBlock The block that the seed belongs to.
/// @param seed The seed of the draw.
/// @param context The value that the messages of this phase must carry.
/// @param deadline The last second of the phase. Zero once the round is closed.
/// @param closedAt The time at which the round closed.
/// @param isVoided Whether the council has taken the round's model and points back.
/// @param seats The seated nodes, ascending.
/// @param proposers The drawn proposers, in draw order.
/// @param voters The drawn voters, in draw order.
/// @param seals The proposals that are sealed and not opened, ascending by node.
/// @param proposals The opened proposals, ascending by node.
/// @param votes The votes, in the order of `voters`.
/// @param attestations The attestations, in the order of `voters`.
/// @param results The contents of the `Settled` event, also if the round was voided.
struct RoundView {
    Phase phase;
    bytes32 parentDigest;
    bytes32 aggregateDigest;
    uint64 seedBlock;
    bytes32 seed;
    bytes16 context;
    uint64 deadline;
    uint64 closedAt;
    bool isVoided;
    address[] seats;
    address[] proposers;
    address[] voters;
    SealView[] seals;
    ProposalView[] proposals;
    VoteView[] votes;
    AttestationView[] attestations;
    ResultView[] results;
}
