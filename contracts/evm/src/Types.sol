// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

// A score: the voter holds bytes that match the digest, and they break the manifest or give no finite loss.
int32 constant BROKEN_SCORE = type(int32).min;
// A score: the voter could not get bytes that match the digest.
int32 constant UNAVAILABLE_SCORE = type(int32).min + 1;
// Scores are clipped to ±8 nats.
int32 constant SCORE_LIMIT_MICRONATS = 8_000_000;
// The most that a final round credits.
uint256 constant ROUND_POINTS = 1_000_000;
// Bounds, so that no loop runs out of gas and no balance overflows.
uint256 constant MAX_PROPOSERS = 16;
uint256 constant MAX_VOTERS = 64;
uint256 constant MAX_SEATS = 256;
uint256 constant MAX_ROUNDS = 1000;

/// The states of a round; see `IRounds`. None: the round was never requested.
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

/// What is known of a seed: Pending until its block is sealed, Lost when it can no longer be read.
enum SeedStatus {
    Pending,
    Ready,
    Lost
}

/// What the tally says of a proposal. Unscored: too few could score it. Forfeited: its proposer was to vote too, and
/// did not reveal.
enum Standing {
    None,
    Unscored,
    Refused,
    Accepted,
    Broken,
    Forfeited
}

/// From light to grave: a node did not answer, it committed and did not reveal, its adapter was proven broken.
enum Fault {
    None,
    Silent,
    Unrevealed,
    Broken
}

/// All that the council fixes for a task. An approval signs keccak256(abi.encode(terms)).
struct Terms {
    bytes32 specDigest;
    bytes32 genesisDigest;
    /// How many rounds are played. An aborted round is not played.
    uint32 rounds;
    /// Upper bounds: with fewer seats, all are drawn.
    uint8 proposers;
    uint8 voters;
    uint16 minSeats;
    /// How much an accepted adapter may harm.
    uint32 toleranceMicronats;
    /// Bounds the wait for the draw too.
    uint32 trainingSeconds;
    uint32 committingSeconds;
    /// The length of Opening too.
    uint32 revealingSeconds;
    uint32 attestingSeconds;
    /// How long the council may void a round or waive a fine.
    uint32 appealSeconds;
    /// How long a node waits for a seat if it was admitted after the task's creation.
    uint32 noticeSeconds;
    uint64 notBefore;
    /// An `IGate`, or 0 for a task without money.
    address gate;
}

/// What changes of a task; one slot. A time is 0 until the thing has happened.
struct TaskStatus {
    uint64 createdAt;
    uint64 lastPlayedAt;
    uint64 endedAt;
    uint32 roundsPlayed;
    uint8 abortsInARow;
    bool isPaused;
    bool isCancelled;
}

struct NodeView {
    address node;
    address signer;
    uint64 group;
    bool admitted;
    uint64 admittedAt;
}

struct TaskView {
    Terms terms;
    uint64 createdAt;
    /// 0 while the task is not over.
    uint64 endedAt;
    uint32 roundsRequested;
    uint32 roundsClosed;
    uint32 roundsPlayed;
    bool isPaused;
    bool isCancelled;
    bytes32 parentDigest;
    address[] approved;
}

struct SealView {
    address node;
    bytes32 seal;
}

struct ProposalView {
    address node;
    bytes32 adapterDigest;
    Standing standing;
    int32 effectMicronats;
}

struct VoteView {
    address node;
    bool committed;
    /// 0 once revealed.
    bytes32 commitment;
    bool revealed;
    int32[] scores;
}

struct AttestationView {
    address node;
    bool attested;
    bytes32 aggregateDigest;
    int32 score;
}

struct ResultView {
    address node;
    int32 points;
    Fault fault;
}

/// A whole round. Arrays ascend by node, except `proposers` and `voters`, which are in the order of the draw, and `votes`
/// and `attestations`, which follow `voters`.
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
    /// Only those that are not opened.
    SealView[] seals;
    ProposalView[] proposals;
    VoteView[] votes;
    AttestationView[] attestations;
    /// As in `Settled`, of a voided round too.
    ResultView[] results;
}
