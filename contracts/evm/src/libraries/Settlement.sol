// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {IRegistry} from "../interfaces/IRegistry.sol";
import {IRounds} from "../interfaces/IRounds.sol";
import {Results, Round, RoundState, Seat, Series} from "../RoundState.sol";
import {Fault, Phase, Standing, UNAVAILABLE_SCORE} from "../Types.sol";
import {Rules, Scores} from "./Rules.sol";

/// Applies the `Rules` to a stored round: draw, tally, points and faults. It is linked to the rounds contract and runs in
/// its storage and name, so that each stays below the size limit.
library Settlement {
    /// Gives the round's seats their roles, by its seed, and sets the context of Training.
    function draw(Round storage round, uint64 task, uint32 number, IRegistry registry) external {
        _assignRoles(round, registry);
        (address[] memory proposers, address[] memory voters) = _roles(round);
        (bytes32 parent, bytes32 seed) = (round.header.parentDigest, round.header.seed);
        bytes memory facts = abi.encode(block.chainid, address(this), task, number, parent, seed, proposers, voters);
        round.header.context = bytes16(keccak256(facts));

        emit IRounds.Drawn(task, number, seed, proposers, voters);
    }

    /// Sets the context of Committing, which names the proposals.
    function fixProposals(Round storage round) external {
        address[] memory nodes = new address[](round.header.openings);
        bytes32[] memory adapterDigests = new bytes32[](nodes.length);
        address node = round.header.firstDrawn;
        for (uint256 count; count < nodes.length; node = round.seats[node].nextDrawn) {
            if (!round.seats[node].hasOpened) continue;
            nodes[count] = node;
            adapterDigests[count++] = round.seats[node].proposal;
        }
        round.header.context = bytes16(keccak256(abi.encode(round.header.context, nodes, adapterDigests)));
    }

    /// Gives the latest round's proposals their standings, and says what follows. Sets the context if that is Attesting.
    function tally(Series storage series, uint64 task) external returns (Phase) {
        Round storage round = series.latest();
        address[] memory nodes = _judge(round, series.toleranceMicronats);
        Standing[] memory standings = new Standing[](nodes.length);
        int32[] memory effects = new int32[](nodes.length);
        uint256[6] memory counts;
        for (uint256 i; i < nodes.length; ++i) {
            (standings[i], effects[i]) = (round.seats[nodes[i]].standing, round.seats[nodes[i]].effectMicronats);
            ++counts[uint8(standings[i])];
        }
        emit IRounds.Tallied(task, series.requested, nodes, standings, effects);

        if (counts[uint8(Standing.Accepted)] != 0) {
            round.header.context = bytes16(keccak256(abi.encode(round.header.context, standings, effects)));
            return Phase.Attesting;
        }
        // The hub may have kept bytes or votes back: that must not use a round up.
        bool isUndecided = counts[uint8(Standing.Unscored)] != 0 || counts[uint8(Standing.Forfeited)] == nodes.length;
        return isUndecided ? Phase.Aborted : Phase.Rejected;
    }

    /// The outcome, by the attestations. Notes the aggregate if Final.
    function decide(Round storage round) external returns (Phase) {
        address[] memory nodes = round.drawn();
        uint8 key = _leadingKey(round, nodes);
        if (key == 0) return Phase.Aborted;
        bytes32 digest = round.aggregates[key];
        int256[] memory given = new int256[](nodes.length);
        for (uint256 i; i < nodes.length; ++i) {
            Seat storage seat = round.seats[nodes[i]];
            given[i] = round.aggregates[seat.aggregateKey] == digest ? seat.attestedMicronats : UNAVAILABLE_SCORE;
        }
        uint256[] memory ordered = Rules.order(given);
        if (!Rules.isMost(ordered.length, round.header.voters)) return Phase.Aborted;
        if (Rules.effect(ordered) < 0) return Phase.Rejected;

        round.header.aggregateKey = key;
        return Phase.Final;
    }

    /// Credits the points of a closed round, or takes them back if it is voided.
    function credit(Series storage series, uint32 number, IRegistry registry) external returns (Results memory all) {
        all = resultsOf(series.rounds[number]);
        int32 sign = series.rounds[number].header.isVoided ? -1 : int32(1);
        for (uint256 i; i < all.nodes.length; ++i) {
            (, uint64 group,,) = registry.admissionOf(all.nodes[i]);
            series.credit(group, sign * all.points[i]);
        }
    }

    /// Empty unless `advance` has closed the round.
    function resultsOf(Round storage round) public view returns (Results memory) {
        address[] memory nodes = round.header.hasRunOut ? round.drawn() : new address[](0);
        Fault[] memory faults = _faults(round, nodes);
        int32[] memory points = round.header.phase == Phase.Final
            ? Rules.points(_scores(round, nodes), nodes.length, round.header.voters)
            : new int32[](nodes.length);
        uint256 count;
        for (uint256 i; i < nodes.length; ++i) {
            if (points[i] == 0 && faults[i] == Fault.None) continue;
            (nodes[count], points[count], faults[count]) = (nodes[i], points[i], faults[i]);
            ++count;
        }
        assembly ("memory-safe") {
            mstore(nodes, count)
            mstore(points, count)
            mstore(faults, count)
        }
        return Results(nodes, points, faults);
    }

    /// Each node's gravest fault. An answer is owed only if most of those asked gave one: else the hub failed.
    function _faults(Round storage round, address[] memory nodes) private view returns (Fault[] memory faults) {
        faults = new Fault[](nodes.length);
        // A phase that was never reached has no answers, so nobody owes one.
        bool owesSeal = Rules.isMost(round.header.seals, round.header.proposers);
        bool owesOpening = Rules.isMost(round.header.openings, round.header.seals);
        bool owesCommit = Rules.isMost(round.header.commits, round.header.voters);
        bool owesReveal = Rules.isMost(round.answersIn(Phase.Revealing), round.header.commits);
        for (uint256 i; i < nodes.length; ++i) {
            Seat storage seat = round.seats[nodes[i]];
            bool lacksProposal = seat.proposerRank != 0 && !seat.hasOpened;
            if (lacksProposal && (seat.proposal == 0 ? owesSeal : owesOpening)) faults[i] = Fault.Silent;
            if (owesCommit && _withheldVote(seat) && seat.ballot[0] == 0) faults[i] = Fault.Silent;
            if (owesReveal && _withheldVote(seat) && seat.ballot[0] != 0) faults[i] = Fault.Unrevealed;
            if (seat.standing == Standing.Broken) faults[i] = Fault.Broken;
        }
    }

    function _assignRoles(Round storage round, IRegistry registry) private {
        uint256[] memory shuffled = Rules.shuffle(round.header.seed, round.header.seatCount);
        (uint256[] memory asProposer, uint256[] memory asVoter) =
            Rules.ranks(shuffled, round.inDebt, round.header.proposers, round.header.voters);
        // From the last seat to the first, so that each can point to the next.
        for (uint256 i = asVoter.length; i != 0;) {
            --i;
            if (asProposer[i] == 0 && asVoter[i] == 0) continue;
            address node = registry.nodeAt(round.seated[i]);
            Seat storage seat = round.seats[node];
            seat.nextDrawn = round.header.firstDrawn;
            seat.proposerRank = uint8(asProposer[i]);
            seat.voterRank = uint8(asVoter[i]);
            round.header.firstDrawn = node;
        }
    }

    function _roles(Round storage round) private view returns (address[] memory proposers, address[] memory voters) {
        (proposers, voters) = (new address[](round.header.proposers), new address[](round.header.voters));
        for (address node = round.header.firstDrawn; node != address(0); node = round.seats[node].nextDrawn) {
            Seat storage seat = round.seats[node];
            if (seat.proposerRank != 0) proposers[seat.proposerRank - 1] = node;
            if (seat.voterRank != 0) voters[seat.voterRank - 1] = node;
        }
    }

    /// Stores the standing and the effect of each proposal; returns their nodes.
    function _judge(Round storage round, uint24 tolerance) private returns (address[] memory proposers) {
        address[] memory nodes = round.drawn();
        Scores[] memory proposals = _scores(round, nodes);
        proposers = new address[](proposals.length);
        for (uint256 i; i < proposals.length; ++i) {
            proposers[i] = nodes[proposals[i].proposer];
            Seat storage seat = round.seats[proposers[i]];
            uint256 judges = round.header.voters - (proposals[i].proposerVotes ? 1 : 0);
            seat.standing = _withheldVote(seat) ? Standing.Forfeited : Rules.standing(proposals[i], judges, tolerance);
            seat.effectMicronats = int24(Rules.effect(proposals[i].ordered));
        }
    }

    /// The scores that count, by proposal: not the proposer's own, and none of a forfeited proposal.
    function _scores(Round storage round, address[] memory nodes) private view returns (Scores[] memory proposals) {
        proposals = new Scores[](round.header.openings);
        uint256 count;
        for (uint256 i; count < proposals.length; ++i) {
            if (round.seats[nodes[i]].hasOpened) proposals[count++].proposer = i;
        }
        bytes32[] memory words = new bytes32[](nodes.length);
        for (uint256 p; p < count; ++p) {
            uint256 proposer = proposals[p].proposer;
            bool isForfeited = _withheldVote(round.seats[nodes[proposer]]);
            int256[] memory given = new int256[](nodes.length);
            for (uint256 i; i < nodes.length; ++i) {
                if (p % 8 == 0) words[i] = _ballotWord(round.seats[nodes[i]], p / 8);
                given[i] = isForfeited || i == proposer ? UNAVAILABLE_SCORE : RoundState.scoreIn(words[i], p);
            }
            proposals[p] = Scores(proposer, round.seats[nodes[proposer]].voterRank != 0, given, Rules.order(given));
        }
    }

    /// A key of the only digest that can have a majority (Boyer and Moore's vote); 0 if nobody attested.
    function _leadingKey(Round storage round, address[] memory nodes) private view returns (uint8 leader) {
        uint256 lead;
        for (uint256 i; i < nodes.length; ++i) {
            uint8 key = round.seats[nodes[i]].aggregateKey;
            if (key == 0) continue;
            if (lead == 0) leader = key;
            lead = key == leader || round.aggregates[key] == round.aggregates[leader] ? lead + 1 : lead - 1;
        }
    }

    /// Who has not revealed counts as saying UNAVAILABLE, eight times.
    function _ballotWord(Seat storage seat, uint256 index) private view returns (bytes32) {
        if (seat.hasRevealed) return seat.ballot[index];
        return 0x80000001_80000001_80000001_80000001_80000001_80000001_80000001_80000001;
    }

    function _withheldVote(Seat storage seat) private view returns (bool) {
        return seat.voterRank != 0 && !seat.hasRevealed;
    }
}
