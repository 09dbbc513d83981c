// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Fault, MAX_PROPOSERS, Phase, Standing} from "./Types.sol";

/// @notice The rounds of one task, and the points that they have credited.
/// @param requested The number of rounds that were requested, which is the number of the latest round.
/// @param closed The number of closed rounds. A round is open while this is less than `requested`.
/// @param earned The sum of the positive balances that are not withheld.
/// @param terms The terms that the phases depend on, copied at the first request.
/// @param parentDigest The digest that the next round starts from. Zero before the first request.
/// @param balances The points of each group.
/// @param isWithheld Whether the council withholds a group's points.
/// @param rounds The rounds by number, from 1.
struct Series {
    uint32 requested;
    uint32 closed;
    uint64 earned;
    RoundTerms terms;
    bytes32 parentDigest;
    mapping(uint64 group => int64) balances;
    mapping(uint64 group => bool) isWithheld;
    mapping(uint32 number => Round) rounds;
}

/// @notice The part of a task's `Terms` that `advance` reads. Terms never change, so the copy cannot become stale.
/// @param proposers The number of proposers to draw.
/// @param voters The number of voters to draw.
/// @param toleranceMicronats The largest loss increase that an accepted adapter may cause.
/// @param minImprovementMicronats The lowest attested score that counts as an improvement.
/// @param trainingSeconds The longest duration of Requested, and of Training.
/// @param committingSeconds The longest duration of Committing.
/// @param revealingSeconds The longest duration of Opening, and of Revealing.
/// @param attestingSeconds The longest duration of Attesting.
struct RoundTerms {
    uint8 proposers;
    uint8 voters;
    uint32 toleranceMicronats;
    uint32 minImprovementMicronats;
    uint32 trainingSeconds;
    uint32 committingSeconds;
    uint32 revealingSeconds;
    uint32 attestingSeconds;
}

/// @notice The state of one round.
/// @param header Its phase, counters and digests.
/// @param seats The seated nodes, ascending by address. Fixed by the request.
/// @param participants The roles, messages and results of the drawn nodes. Empty for any other address.
/// @param earliestEnds The time from which the helper may end a phase early. Zero until it has announced that.
/// @param endedEarly The phases that the helper ended before their deadline. Missing one of them is no fault.
struct Round {
    Header header;
    Seat[] seats;
    mapping(address node => Participant) participants;
    mapping(Phase => uint64) earliestEnds;
    mapping(Phase => bool) endedEarly;
}

/// @notice The phase, counters and digests of a round. A field is zero until it is known.
/// @param phase The current phase, or the outcome of a closed round.
/// @param deadline The last second in which the phase accepts messages. Zero once the round is closed.
/// @param context The value that the messages of this phase must carry.
/// @param proposers The number of drawn proposers.
/// @param voters The number of drawn voters.
/// @param seals The number of sealed proposals received.
/// @param openings The number of openings received.
/// @param commits The number of commitments received.
/// @param reveals The number of reveals received.
/// @param attestations The number of attestations received.
/// @param seedBlock The block that the seed belongs to.
/// @param closedAt The time at which the round closed.
/// @param isVoided Whether the council has taken the round's model and points back.
/// @param isStagnant Whether a majority attested the same digest with less than the minimum improvement.
/// @param parentDigest The digest of the adapter that the round starts from.
/// @param seed The seed of the draw.
/// @param aggregateDigest The digest of the new model. Set only in a Final round.
struct Header {
    Phase phase;
    uint64 deadline;
    bytes16 context;
    uint8 proposers;
    uint8 voters;
    uint8 seals;
    uint8 openings;
    uint8 commits;
    uint8 reveals;
    uint8 attestations;
    uint64 seedBlock;
    uint64 closedAt;
    bool isVoided;
    bool isStagnant;
    bytes32 parentDigest;
    bytes32 seed;
    bytes32 aggregateDigest;
}

/// @notice A node that the request has seated.
/// @param node The node's account.
/// @param group The group that receives the node's points.
struct Seat {
    address node;
    uint64 group;
}

/// @notice The roles, messages and results of a drawn node. A digest is zero until its message is received.
/// @param proposerRank Its position among the proposers in draw order, from 1. Zero if it is not a proposer.
/// @param voterRank Its position among the voters in draw order, from 1. Zero if it is not a voter.
/// @param hasRevealed Whether it has revealed its scores.
/// @param standing The standing of its proposal, set by the tally.
/// @param isSupported Whether at least half of its proposal's judges passed it, set by the tally.
/// @param effectMicronats The effect of its proposal, set by the tally.
/// @param attestedMicronats The score in its attestation.
/// @param points Its points, set when the round closes as Final or Rejected. Voiding does not clear them.
/// @param fault Its fault, set when the round closes.
/// @param seal The seal of its proposal.
/// @param adapterDigest The digest of the adapter that it opened.
/// @param commitment The commitment to its scores.
/// @param attestedDigest The aggregate digest in its attestation.
/// @param scores Its revealed scores, one for each opened proposal. The remaining entries are zero.
struct Participant {
    uint8 proposerRank;
    uint8 voterRank;
    bool hasRevealed;
    Standing standing;
    bool isSupported;
    int32 effectMicronats;
    int32 attestedMicronats;
    int32 points;
    Fault fault;
    bytes32 seal;
    bytes32 adapterDigest;
    bytes32 commitment;
    bytes32 attestedDigest;
    int32[MAX_PROPOSERS] scores;
}

/// @notice The nodes of a closed round that have points or a fault.
/// @param nodes The nodes, ascending.
/// @param points The points of each node.
/// @param faults The fault of each node.
struct Results {
    address[] nodes;
    int32[] points;
    Fault[] faults;
}
