// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Fault, MAX_SEATS, Phase, Standing} from "./Types.sol";

// How rounds lie in storage. A new slot costs as much as a whole transaction, so there are few, and some serve twice.

/// What the rounds keep of a task. All but the mappings is one slot; it repeats the terms that an `advance` needs.
struct Series {
    uint32 requested;
    uint32 closed;
    /// The sum of the balances above 0.
    int32 earned;
    uint8 proposers;
    uint8 voters;
    uint24 toleranceMicronats;
    uint24 trainingSeconds;
    uint24 committingSeconds;
    uint24 revealingSeconds;
    uint24 attestingSeconds;
    /// Points: groups 1 to 8 share a slot, and so on. MAX_ROUNDS · ROUND_POINTS fits an int32.
    mapping(uint256 slot => int32[8]) balances;
    mapping(uint32 number => Round) rounds;
}

/// A message reads and writes the first slot only, which ends with `isVoided`.
struct Header {
    Phase phase;
    uint40 deadline;
    bytes16 context;
    uint8 proposers;
    uint8 voters;
    uint8 seals;
    uint8 openings;
    uint8 commits;
    /// Whether `advance` has closed it. A round that was cut short has no faults.
    bool hasRunOut;
    /// Of a final round: its key in `Round.aggregates`.
    uint8 aggregateKey;
    bool isVoided;
    /// The drawn seats are a linked list that ascends by node.
    address firstDrawn;
    uint16 seatCount;
    uint40 seedBlock;
    uint40 closedAt;
    bytes32 parentDigest;
    bytes32 seed;
}

/// A drawn seat: one slot, and its messages.
struct Seat {
    address nextDrawn;
    /// Places in the draw, from 1; 0 without that role.
    uint8 proposerRank;
    uint8 voterRank;
    bool hasOpened;
    bool hasRevealed;
    Standing standing;
    int24 effectMicronats;
    /// The key in `Round.aggregates` of what it attested; 0 before.
    uint8 aggregateKey;
    int24 attestedMicronats;
    /// The seal; once opened, the adapter's digest.
    bytes32 proposal;
    /// The commitment; once revealed, the scores, eight to a word.
    bytes32[2] ballot;
}

struct Round {
    Header header;
    /// The seated nodes, ascending, each by its index in the registry.
    uint32[MAX_SEATS] seated;
    /// Bit i: the group of `seated[i]` had points below 0 at the request.
    uint256 inDebt;
    mapping(address node => Seat) seats;
    /// Key 1 is the digest that was attested first. Only who differs from it needs a slot of its own.
    mapping(uint8 key => bytes32) aggregates;
}

/// The nodes of a closed round that have points or a fault, ascending. Not stored: they follow from what is.
struct Results {
    address[] nodes;
    int32[] points;
    Fault[] faults;
}

using RoundState for Series global;
using RoundState for Round global;

/// Reads and writes what is packed.
library RoundState {
    function latest(Series storage series) internal view returns (Round storage) {
        return series.rounds[series.requested];
    }

    function balanceOf(Series storage series, uint64 group) internal view returns (int32) {
        return series.balances[(uint256(group) + 7) / 8][group % 8];
    }

    function credit(Series storage series, uint64 group, int32 points) internal {
        int32 before = balanceOf(series, group);
        int32 balance = before + points;
        series.balances[(uint256(group) + 7) / 8][group % 8] = balance;
        series.earned += (balance > 0 ? balance : int32(0)) - (before > 0 ? before : int32(0));
    }

    /// The nodes with a role, ascending. Nobody has two roles while a seat has none.
    function drawn(Round storage round) internal view returns (address[] memory nodes) {
        uint256 roles = round.header.proposers + round.header.voters;
        nodes = new address[](roles < round.header.seatCount ? roles : round.header.seatCount);
        address node = round.header.firstDrawn;
        for (uint256 i; i < nodes.length; ++i) {
            nodes[i] = node;
            node = round.seats[node].nextDrawn;
        }
    }

    /// How many have answered in Revealing, or in Attesting. Their ends read all seats anyway, so no count is kept.
    function answersIn(Round storage round, Phase phase) internal view returns (uint256 count) {
        for (address node = round.header.firstDrawn; node != address(0); node = round.seats[node].nextDrawn) {
            if (phase == Phase.Revealing ? round.seats[node].hasRevealed : round.seats[node].aggregateKey != 0) {
                ++count;
            }
        }
    }

    function writeScores(bytes32[2] storage ballot, int32[] calldata scores) internal {
        uint256[2] memory words;
        for (uint256 i; i < scores.length; ++i) {
            words[i / 8] |= uint256(uint32(scores[i])) << ((i % 8) << 5);
        }
        ballot[0] = bytes32(words[0]);
        if (words[1] != 0) ballot[1] = bytes32(words[1]);
    }

    /// The score of proposal `i`, out of word `i / 8` of a ballot.
    function scoreIn(bytes32 word, uint256 i) internal pure returns (int32) {
        return int32(uint32(uint256(word) >> ((i % 8) << 5)));
    }
}
