// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Math} from "@openzeppelin/contracts/utils/math/Math.sol";
import {SafeCast} from "@openzeppelin/contracts/utils/math/SafeCast.sol";

import "../Errors.sol" as Errors;
import {IRegistry} from "../interfaces/IRegistry.sol";
import {IRounds} from "../interfaces/IRounds.sol";
import {Header, Participant, Results, Round, Seat, Series} from "../RoundState.sol";
import {Fault, Phase, ResultView, Standing, UNAVAILABLE_SCORE} from "../Types.sol";
import {Ballot, Rules, Tally} from "./Rules.sol";

/// @title Settlement
/// @notice Applies the `Rules` to a stored round, and stores what follows from them.
/// @dev A linked library, which keeps `Rounds` below the contract size limit. `Rounds` reaches it by DELEGATECALL, so
/// it works on that contract's storage and emits events in its name. `Rounds` checks the phase before every call.
library Settlement {
    using SafeCast for int256;
    using SafeCast for uint256;

    uint256 private constant MAX_REASON_BYTES = 1024;

    /// @notice Draws the proposers and voters, sets the context of Training, and emits `Drawn`.
    /// @param round The round, in Requested, with its seed set.
    /// @param task The task's number.
    /// @param number The round's number.
    /// @param maxProposers The most proposers that the terms allow.
    /// @param maxVoters The most voters that the terms allow.
    function draw(Round storage round, uint64 task, uint32 number, uint8 maxProposers, uint8 maxVoters) external {
        Header storage header = round.header;
        header.proposers = Math.min(maxProposers, round.seats.length).toUint8();
        header.voters = Math.min(maxVoters, round.seats.length).toUint8();

        (address[] memory proposers, address[] memory voters) =
            Rules.draw(header.seed, round.seats, header.proposers, header.voters);
        for (uint8 i; i < proposers.length; ++i) {
            round.participants[proposers[i]].proposerRank = i + 1;
        }
        for (uint8 i; i < voters.length; ++i) {
            round.participants[voters[i]].voterRank = i + 1;
        }
        header.context = _context(
            abi.encode(block.chainid, address(this), task, number, header.parentDigest, header.seed, proposers, voters)
        );

        emit IRounds.Drawn(task, number, header.seed, proposers, voters);
    }

    /// @notice Sets the context of Committing, which binds the votes to the opened proposals.
    /// @param round The round, at the end of Opening.
    function fixProposals(Round storage round) external {
        address[] memory nodes = _openedProposers(round);
        bytes32[] memory adapterDigests = new bytes32[](nodes.length);
        for (uint256 i; i < nodes.length; ++i) {
            adapterDigests[i] = round.participants[nodes[i]].adapterDigest;
        }
        round.header.context = _context(abi.encode(round.header.context, nodes, adapterDigests));
    }

    /// @notice Stores each proposal's standing and effect, and emits `Tallied`.
    /// @dev If Attesting follows, also sets its context.
    /// @param round The round, at the end of Revealing.
    /// @param task The task's number.
    /// @param number The round's number.
    /// @param toleranceMicronats The largest loss increase that an accepted proposal may cause.
    /// @return next Attesting, Rejected or Aborted.
    function tally(Round storage round, uint64 task, uint32 number, uint32 toleranceMicronats)
        external
        returns (Phase next)
    {
        Tally memory result = _computeTally(round, toleranceMicronats);
        address[] memory nodes = new address[](result.verdicts.length);
        Standing[] memory standings = new Standing[](nodes.length);
        int32[] memory effects = new int32[](nodes.length);
        for (uint256 i; i < nodes.length; ++i) {
            nodes[i] = result.verdicts[i].proposer;
            standings[i] = result.verdicts[i].standing;
            effects[i] = result.verdicts[i].effect.toInt32();
            round.participants[nodes[i]].standing = standings[i];
            round.participants[nodes[i]].isSupported = result.verdicts[i].isSupported;
            round.participants[nodes[i]].effectMicronats = effects[i];
        }

        next = Rules.phaseAfterTally(result, round.seats.length);
        if (next == Phase.Attesting) {
            round.header.context = _context(abi.encode(round.header.context, standings, effects));
        }

        emit IRounds.Tallied(task, number, nodes, standings, effects);
    }

    /// @notice Decides the round by its attestations, and stores the new model's digest and whether it is stagnant.
    /// @param round The round, at the end of Attesting.
    /// @param minImprovementMicronats The lowest score that counts as an improvement.
    /// @return outcome Final, Rejected or Aborted.
    function decide(Round storage round, uint32 minImprovementMicronats) external returns (Phase outcome) {
        (bytes32[] memory digests, int32[] memory scores) = _attestations(round);
        Header storage header = round.header;
        (outcome, header.aggregateDigest, header.isStagnant) = Rules.decide(digests, scores, minImprovementMicronats);
    }

    /// @notice Stores the points of a played round, and adds them to the groups' balances.
    /// @param series The task's rounds.
    /// @param round The round, at the end of its last phase.
    /// @param registry The source of the groups' pay weights.
    function creditPoints(Series storage series, Round storage round, IRegistry registry) external {
        (bytes32[] memory digests,) = _attestations(round);
        // Zero, like every voter's, if the round was rejected before Attesting.
        bytes32 aggregateDigest = Rules.majorityDigest(digests);
        address[] memory proposers = _openedProposers(round);
        uint256 proposersWeight;
        for (uint256 i; i < round.seats.length; ++i) {
            Seat storage seat = round.seats[i];
            if (round.participants[seat.node].proposerRank != 0) proposersWeight += registry.payWeightOf(seat.group);
        }

        for (uint256 i; i < round.seats.length; ++i) {
            Seat storage seat = round.seats[i];
            Participant storage node = round.participants[seat.node];
            bool hasSkipped = node.voterRank != 0
                && (!node.hasRevealed
                    || node.attestedDigest != aggregateDigest
                    || _isBlank(round, proposers, seat.node));
            int256 shares = Rules.sharesEarned(
                node.proposerRank != 0 && node.adapterDigest == 0,
                hasSkipped,
                node.isSupported,
                node.effectMicronats,
                series.terms.toleranceMicronats
            );
            if (shares == 0) continue;

            node.points = (shares * Rules.share(registry.payWeightOf(seat.group), proposersWeight)).toInt32();
            _credit(series, seat.group, node.points);
        }
    }

    /// @notice Withholds or releases all of a group's points in a task, and emits `PointsWithheld`.
    /// @param series The task's rounds.
    /// @param task The task's number.
    /// @param group The group's number.
    /// @param isWithheld False to release them.
    /// @param reason The council's reason.
    function withhold(Series storage series, uint64 task, uint64 group, bool isWithheld, string calldata reason)
        external
    {
        if (bytes(reason).length == 0 || bytes(reason).length > MAX_REASON_BYTES) revert Errors.InvalidReason();

        series.earned -= _payable(series, group);
        series.isWithheld[group] = isWithheld;
        series.earned += _payable(series, group);

        emit IRounds.PointsWithheld(task, group, isWithheld, reason);
    }

    /// @notice Cancels the announced early end of the current phase, and emits `DeadlineKept`.
    /// @param round The round, in a phase from Training to Attesting.
    /// @param task The task's number.
    /// @param number The round's number.
    /// @param node The node that asks for it. The phase must still lack its message.
    function keepDeadline(Round storage round, uint64 task, uint32 number, address node) external {
        (Phase phase, uint64 deadline) = (round.header.phase, round.header.deadline);
        uint64 earliestEnd = round.earliestEnds[phase];
        if (earliestEnd == 0 || earliestEnd > deadline) revert Errors.NotAnnounced();
        if (!_isAwaited(round.participants[node], phase)) revert Errors.NotAwaited(node);

        round.earliestEnds[phase] = deadline + 1;

        emit IRounds.DeadlineKept(task, number, phase, node);
    }

    /// @notice Voids the played rounds from the latest back to `first`, and emits `RoundVoided` for each.
    /// @param series The task's rounds.
    /// @param task The task's number.
    /// @param first The number of a played round that is not voided.
    function voidFrom(Series storage series, uint64 task, uint32 first) external {
        series.parentDigest = series.rounds[first].header.parentDigest;
        for (uint32 number = series.closed; number >= first; --number) {
            Round storage round = series.rounds[number];
            if (round.header.phase == Phase.Aborted || round.header.isVoided) continue;

            round.header.isVoided = true;
            for (uint256 i; i < round.seats.length; ++i) {
                Seat storage seat = round.seats[i];
                _credit(series, seat.group, -round.participants[seat.node].points);
            }

            emit IRounds.RoundVoided(task, number);
        }
    }

    /// @notice Stores the most serious fault of each drawn node.
    /// @param round The round, whose last phase has ended.
    function recordFaults(Round storage round) external {
        (bytes32[] memory digests,) = _attestations(round);
        bytes32 aggregateDigest = Rules.majorityDigest(digests);
        for (uint256 i; i < round.seats.length; ++i) {
            Participant storage participant = round.participants[round.seats[i].node];
            Fault fault = _fault(round, participant, aggregateDigest);
            if (fault != Fault.None) participant.fault = fault;
        }
    }

    /// @notice Lists the nodes that have points or a fault.
    /// @param round The round.
    /// @return results The nodes, ascending, with their points and faults. Empty until the round is closed.
    function listResults(Round storage round) external view returns (Results memory results) {
        ResultView[] memory found = new ResultView[](round.header.proposers + round.header.voters);
        uint256 count;
        for (uint256 i; i < round.seats.length; ++i) {
            address node = round.seats[i].node;
            Participant storage participant = round.participants[node];
            int32 points = participant.points;
            Fault fault = participant.fault;
            if (points != 0 || fault != Fault.None) found[count++] = ResultView(node, points, fault);
        }

        results = Results(new address[](count), new int32[](count), new Fault[](count));
        for (uint256 i; i < count; ++i) {
            results.nodes[i] = found[i].node;
            results.points[i] = found[i].points;
            results.faults[i] = found[i].fault;
        }
    }

    /// @dev Returns whether a voter revealed UNAVAILABLE for all the others' proposals, although one was decided.
    /// One score is enough, or else a proposer could take a voter's pay by publishing its file late.
    function _isBlank(Round storage round, address[] memory proposers, address voter)
        private
        view
        returns (bool isBlank)
    {
        for (uint256 p; p < proposers.length; ++p) {
            if (proposers[p] == voter) continue;
            if (round.participants[voter].scores[p] != UNAVAILABLE_SCORE) return false;
            Standing standing = round.participants[proposers[p]].standing;
            if (standing != Standing.Unscored && standing != Standing.Undecided) isBlank = true;
        }
    }

    /// @dev `aggregateDigest` is the digest that a majority of the voters attested, or zero.
    function _fault(Round storage round, Participant storage participant, bytes32 aggregateDigest)
        private
        view
        returns (Fault)
    {
        if (participant.standing == Standing.Broken) return Fault.Broken;

        if (participant.voterRank != 0 && !participant.hasRevealed) {
            bool hasCommitted = participant.commitment != 0;
            if (hasCommitted && _isSilenceAFault(round, Phase.Revealing)) return Fault.Unrevealed;
            if (!hasCommitted && _isSilenceAFault(round, Phase.Committing)) return Fault.Silent;
        }
        if (participant.proposerRank != 0 && participant.adapterDigest == 0) {
            if (_isSilenceAFault(round, participant.seal != 0 ? Phase.Opening : Phase.Training)) return Fault.Silent;
        }
        // Another digest counts as silence, because it can abort a round just as well.
        if (participant.voterRank != 0 && participant.attestedDigest != aggregateDigest) {
            if (aggregateDigest != 0 && !round.endedEarly[Phase.Attesting]) return Fault.Silent;
        }
        return Fault.None;
    }

    /// @dev A missing message is a fault only if the phase lasted until its deadline, and most of the nodes that were
    /// asked did send theirs. If they did not, the hub or the chain is taken to have failed. A phase that was never
    /// reached has no messages, and so no faults.
    function _isSilenceAFault(Round storage round, Phase phase) private view returns (bool) {
        if (round.endedEarly[phase]) return false;

        Header storage header = round.header;
        if (phase == Phase.Training) return Rules.isMajority(header.seals, header.proposers);
        if (phase == Phase.Opening) return Rules.isMajority(header.openings, header.seals);
        if (phase == Phase.Committing) return Rules.isMajority(header.commits, header.voters);
        return Rules.isMajority(header.reveals, header.commits);
    }

    function _isAwaited(Participant storage node, Phase phase) private view returns (bool) {
        if (phase == Phase.Training) return node.proposerRank != 0 && node.seal == 0;
        if (phase == Phase.Opening) return node.seal != 0 && node.adapterDigest == 0;
        if (phase == Phase.Committing) return node.voterRank != 0 && node.commitment == 0;
        if (phase == Phase.Revealing) return node.commitment != 0 && !node.hasRevealed;
        return node.voterRank != 0 && node.attestedDigest == 0;
    }

    /// @dev Returns each drawn voter's attested digest and score, or zeros.
    function _attestations(Round storage round) private view returns (bytes32[] memory digests, int32[] memory scores) {
        address[] memory voters = _voters(round);
        digests = new bytes32[](voters.length);
        scores = new int32[](voters.length);
        for (uint256 i; i < voters.length; ++i) {
            digests[i] = round.participants[voters[i]].attestedDigest;
            scores[i] = round.participants[voters[i]].attestedMicronats;
        }
    }

    /// @dev Adds `points` to a group's balance, and keeps `series.earned` the sum of the payable balances.
    function _credit(Series storage series, uint64 group, int32 points) private {
        if (points == 0) return;
        series.earned -= _payable(series, group);
        series.balances[group] += points;
        series.earned += _payable(series, group);
    }

    function _payable(Series storage series, uint64 group) private view returns (uint64) {
        int64 balance = series.balances[group];
        return balance > 0 && !series.isWithheld[group] ? uint64(balance) : 0;
    }

    function _computeTally(Round storage round, uint32 toleranceMicronats) private view returns (Tally memory) {
        address[] memory proposers = _openedProposers(round);
        address[] memory voters = _voters(round);
        Ballot[] memory ballots = new Ballot[](voters.length);
        for (uint256 i; i < voters.length; ++i) {
            Participant storage participant = round.participants[voters[i]];
            Ballot memory ballot = ballots[i];
            ballot.voter = voters[i];
            ballot.hasRevealed = participant.hasRevealed;
            for (uint256 p; p < proposers.length; ++p) {
                ballot.scores[p] = participant.scores[p];
            }
        }
        return Rules.tally(proposers, ballots, round.header.proposers, toleranceMicronats);
    }

    /// @dev Returns the proposers that opened their proposal, ascending.
    function _openedProposers(Round storage round) private view returns (address[] memory nodes) {
        nodes = new address[](round.header.openings);
        uint256 next;
        for (uint256 i; next < nodes.length; ++i) {
            address node = round.seats[i].node;
            if (round.participants[node].adapterDigest != 0) nodes[next++] = node;
        }
    }

    /// @dev Returns the drawn voters, ascending.
    function _voters(Round storage round) private view returns (address[] memory nodes) {
        nodes = new address[](round.header.voters);
        uint256 next;
        for (uint256 i; next < nodes.length; ++i) {
            address node = round.seats[i].node;
            if (round.participants[node].voterRank != 0) nodes[next++] = node;
        }
    }

    /// @dev A context is the first 16 bytes of the hash of the values that it fixes.
    function _context(bytes memory encoded) private pure returns (bytes16) {
        return bytes16(keccak256(encoded));
    }
}
