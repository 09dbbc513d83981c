// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {ILens} from "./interfaces/ILens.sol";
import {IRounds} from "./interfaces/IRounds.sol";
import {Signatures} from "./libraries/Signatures.sol";
import {Header, Results, RoundState, Seat} from "./RoundState.sol";
import "./Types.sol";

/// Whole tasks and rounds for readers, in one call each, and the check of a signature. It holds nothing.
contract Lens is ILens {
    /// @inheritdoc ILens
    IRounds public immutable rounds;

    constructor(IRounds rounds_) {
        rounds = rounds_;
    }

    /// @inheritdoc ILens
    function taskOf(uint64 task) external view returns (TaskView memory result) {
        TaskStatus memory status = rounds.tasks().statusOf(task);
        result.terms = rounds.tasks().termsOf(task);
        result.createdAt = status.createdAt;
        result.endedAt = status.endedAt;
        (result.roundsRequested, result.roundsClosed) = rounds.progressOf(task);
        result.roundsPlayed = status.roundsPlayed;
        result.isPaused = status.isPaused;
        result.isCancelled = status.isCancelled;
        result.parentDigest = rounds.parentOf(task);
        result.approved = rounds.tasks().approvedOf(task);
    }

    /// @inheritdoc ILens
    function roundOf(uint64 task, uint32 round) external view returns (RoundView memory result) {
        (Header memory header, bytes32 aggregateDigest) = rounds.headerOf(task, round);
        result.phase = header.phase;
        result.parentDigest = header.parentDigest;
        result.aggregateDigest = aggregateDigest;
        result.seedBlock = header.seedBlock;
        result.seed = header.seed;
        result.context = header.context;
        result.deadline = header.deadline;
        result.closedAt = header.closedAt;
        result.isVoided = header.isVoided;
        result.seats = rounds.seatsOf(task, round);
        result.proposers = new address[](header.proposers);
        result.voters = new address[](header.voters);
        result.seals = new SealView[](header.seals - header.openings);
        result.proposals = new ProposalView[](header.openings);
        result.votes = new VoteView[](header.voters);
        result.attestations = new AttestationView[](header.voters);
        Results memory settled = rounds.resultsOf(task, round);
        result.results = new ResultView[](settled.nodes.length);
        for (uint256 i; i < settled.nodes.length; ++i) {
            result.results[i] = ResultView(settled.nodes[i], settled.points[i], settled.faults[i]);
        }
        _addDrawn(result, task, round, header.firstDrawn);
    }

    /// @inheritdoc ILens
    function seatsOf(uint64 task) external view returns (address[] memory) {
        return rounds.nextSeatsOf(task);
    }

    /// @inheritdoc ILens
    function isSignedBy(address account, bytes32 digest, bytes calldata signature) external view returns (bool) {
        return account != address(0) && Signatures.isBy(account, digest, signature);
    }

    /// Fills in the roles and messages of the drawn seats, from `node` on.
    function _addDrawn(RoundView memory result, uint64 task, uint32 round, address node) private view {
        uint256 seals;
        uint256 openings;
        while (node != address(0)) {
            (Seat memory seat, bytes32 attested) = rounds.seatOf(task, round, node);
            if (seat.proposerRank != 0) result.proposers[seat.proposerRank - 1] = node;
            if (seat.hasOpened) {
                result.proposals[openings++] = ProposalView(node, seat.proposal, seat.standing, seat.effectMicronats);
            } else if (seat.proposal != 0) {
                result.seals[seals++] = SealView(node, seat.proposal);
            }
            if (seat.voterRank != 0) {
                uint256 place = seat.voterRank - 1;
                result.voters[place] = node;
                result.votes[place] = _vote(node, seat, result.proposals.length);
                result.attestations[place] = AttestationView(node, attested != 0, attested, seat.attestedMicronats);
            }
            node = seat.nextDrawn;
        }
    }

    function _vote(address node, Seat memory seat, uint256 proposals) private pure returns (VoteView memory) {
        if (!seat.hasRevealed) return VoteView(node, seat.ballot[0] != 0, seat.ballot[0], false, new int32[](0));
        int32[] memory scores = new int32[](proposals);
        for (uint256 i; i < proposals; ++i) {
            scores[i] = RoundState.scoreIn(seat.ballot[i / 8], i);
        }
        return VoteView(node, true, 0, true, scores);
    }
}
