// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {ILens} from "./interfaces/ILens.sol";
import {IRounds} from "./interfaces/IRounds.sol";
import {Signatures} from "./libraries/Signatures.sol";
import {Header, Participant, Results} from "./RoundState.sol";
import "./Types.sol";

/// @title Lens
/// @notice Read-only views that return a whole task or round in one call.
/// @dev It has no storage, and no other contract depends on it.
contract Lens is ILens {
    /// @inheritdoc ILens
    IRounds public immutable rounds;

    /// @notice Connects the lens to a deployment.
    /// @param rounds_ The rounds contract to read.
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
        result.stagnantRounds = status.stagnantRounds;
        result.isPaused = status.isPaused;
        result.isCancelled = status.isCancelled;
        result.parentDigest = rounds.parentOf(task);
        result.approved = rounds.tasks().approvedOf(task);
    }

    /// @inheritdoc ILens
    function roundOf(uint64 task, uint32 round) external view returns (RoundView memory result) {
        Header memory header = rounds.headerOf(task, round);
        result.phase = header.phase;
        result.parentDigest = header.parentDigest;
        result.aggregateDigest = header.aggregateDigest;
        result.seedBlock = header.seedBlock;
        result.seed = header.seed;
        result.context = header.context;
        result.deadline = header.deadline;
        result.closedAt = header.closedAt;
        result.isVoided = header.isVoided;
        result.seats = rounds.seatsOf(task, round);

        Participant[] memory participants = new Participant[](result.seats.length);
        for (uint256 i; i < participants.length; ++i) {
            participants[i] = rounds.participantOf(task, round, result.seats[i]);
        }
        _addProposers(result, header, participants);
        _addVoters(result, header, participants);

        Results memory settled = rounds.resultsOf(task, round);
        result.results = new ResultView[](settled.nodes.length);
        for (uint256 i; i < settled.nodes.length; ++i) {
            result.results[i] = ResultView(settled.nodes[i], settled.points[i], settled.faults[i]);
        }
    }

    /// @inheritdoc ILens
    function seatsOf(uint64 task) external view returns (address[] memory) {
        return rounds.nextSeatsOf(task);
    }

    /// @inheritdoc ILens
    function isSignedBy(address account, bytes32 digest, bytes calldata signature) external view returns (bool) {
        return account != address(0) && Signatures.isBy(account, digest, signature);
    }

    /// @dev Fills in `proposers`, `seals` and `proposals`. `participants` is in the order of `result.seats`.
    function _addProposers(RoundView memory result, Header memory header, Participant[] memory participants)
        private
        pure
    {
        result.proposers = new address[](header.proposers);
        result.seals = new SealView[](header.seals - header.openings);
        result.proposals = new ProposalView[](header.openings);
        uint256 nextSeal;
        uint256 nextProposal;
        for (uint256 i; i < participants.length; ++i) {
            Participant memory proposer = participants[i];
            if (proposer.proposerRank == 0) continue;
            address node = result.seats[i];

            result.proposers[proposer.proposerRank - 1] = node;
            if (proposer.adapterDigest != 0) {
                result.proposals[nextProposal++] =
                    ProposalView(node, proposer.adapterDigest, proposer.standing, proposer.effectMicronats);
            } else if (proposer.seal != 0) {
                result.seals[nextSeal++] = SealView(node, proposer.seal);
            }
        }
    }

    /// @dev Fills in `voters`, `votes` and `attestations`. `participants` is in the order of `result.seats`.
    function _addVoters(RoundView memory result, Header memory header, Participant[] memory participants) private pure {
        result.voters = new address[](header.voters);
        result.votes = new VoteView[](header.voters);
        result.attestations = new AttestationView[](header.voters);
        for (uint256 i; i < participants.length; ++i) {
            Participant memory voter = participants[i];
            if (voter.voterRank == 0) continue;
            address node = result.seats[i];

            uint256 position = voter.voterRank - 1;
            result.voters[position] = node;
            result.votes[position] = _vote(node, voter, header.openings);
            result.attestations[position] =
                AttestationView(node, voter.attestedDigest != 0, voter.attestedDigest, voter.attestedMicronats);
        }
    }

    function _vote(address node, Participant memory voter, uint256 openings) private pure returns (VoteView memory) {
        if (!voter.hasRevealed) return VoteView(node, voter.commitment != 0, voter.commitment, false, new int32[](0));

        int32[] memory scores = new int32[](openings);
        for (uint256 i; i < openings; ++i) {
            scores[i] = voter.scores[i];
        }
        return VoteView(node, true, 0, true, scores);
    }
}
