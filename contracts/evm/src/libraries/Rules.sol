// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Math} from "@openzeppelin/contracts/utils/math/Math.sol";

import {Seat} from "../RoundState.sol";
import {
    BROKEN_SCORE,
    MAX_PROPOSERS,
    Phase,
    ROUND_POINTS,
    SCORE_LIMIT_MICRONATS,
    Standing,
    UNAVAILABLE_SCORE
} from "../Types.sol";
import {Sorting} from "./Sorting.sol";

/// @notice The vote of one drawn voter.
/// @param voter The voter's account.
/// @param hasRevealed Whether it revealed its scores.
/// @param scores One score for each opened proposal. All zero if it did not reveal.
struct Ballot {
    address voter;
    bool hasRevealed;
    int32[MAX_PROPOSERS] scores;
}

/// @notice The result of the vote on one proposal.
/// @param proposer The proposer's account.
/// @param standing The proposal's standing.
/// @param effect The proposal's effect, in micronats.
/// @param isSupported Whether at least half of its judges passed it.
struct Verdict {
    address proposer;
    Standing standing;
    int256 effect;
    bool isSupported;
}

/// @notice The result of a round's vote.
/// @param drawnProposers The number of drawn proposers, including those without an opened proposal.
/// @param verdicts One verdict for each opened proposal, in the order of the ballots' scores.
struct Tally {
    uint256 drawnProposers;
    Verdict[] verdicts;
}

/// @title Rules
/// @notice The rules of a round as pure functions: draw, tally, outcome and points.
/// @dev `docs/reference/protocol.md` specifies them, and `contracts/protocol/settlement.py` implements them in Python.
/// Every division rounds towards zero.
/// Every threshold is a share of the nodes that were drawn, never of those whose messages arrived. So a relayer that
/// drops votes can abort a round but cannot change its decision, unless there are only three seats or voters.
library Rules {
    /// @dev How the judges of one proposal voted: the drawn voters without its proposer. `passed` includes `gained`,
    /// the scores above 0. `failed` includes `broken`. UNAVAILABLE counts only in `judges`.
    struct VoteCount {
        uint256 judges;
        uint256 passed;
        uint256 gained;
        uint256 failed;
        uint256 broken;
        uint256 missing;
    }

    /// @notice Returns whether `count` is more than half of `total`.
    function isMajority(uint256 count, uint256 total) internal pure returns (bool) {
        return 2 * count > total;
    }

    /// @notice Returns whether `count` is at least half of `total`.
    function isAtLeastHalf(uint256 count, uint256 total) internal pure returns (bool) {
        return 2 * count >= total;
    }

    /// @notice Returns how many proposals a round needs: those that remain if a minority of the seats sends none.
    /// @dev That is a majority if every seat proposes. Otherwise a minority of the seats can be most of the proposers.
    function proposalQuorum(uint256 proposers, uint256 seats) internal pure returns (uint256) {
        return Math.max(2, Math.saturatingSub(proposers, (seats - 1) / 2));
    }

    // ------------------------------------------------------------------------------------------------------------ draw

    /// @notice Returns the numbers 0 to `size - 1` in the order of a Fisher-Yates shuffle.
    function shuffle(bytes32 seed, uint256 size) internal pure returns (uint256[] memory order) {
        order = new uint256[](size);
        for (uint256 i; i < size; ++i) {
            order[i] = i;
        }
        for (uint256 i; i < size; ++i) {
            uint256 j = i + uint256(keccak256(abi.encode(seed, i))) % (size - i);
            (order[i], order[j]) = (order[j], order[i]);
        }
    }

    /// @notice Draws the proposers and the voters of a round.
    /// @param seed The round's seed.
    /// @param seats The round's seats.
    /// @param proposerCount The number of proposers to draw, at most `seats.length`.
    /// @param voterCount The number of voters to draw, at most `seats.length`.
    /// @return proposers The first of the shuffled seats.
    /// @return voters The first of the remaining shuffled seats, followed by proposers if those are too few.
    function draw(bytes32 seed, Seat[] memory seats, uint256 proposerCount, uint256 voterCount)
        internal
        pure
        returns (address[] memory proposers, address[] memory voters)
    {
        uint256[] memory order = shuffle(seed, seats.length);
        proposers = new address[](proposerCount);
        for (uint256 i; i < proposerCount; ++i) {
            proposers[i] = seats[order[i]].node;
        }
        voters = new address[](voterCount);
        for (uint256 i; i < voterCount; ++i) {
            voters[i] = seats[order[(proposerCount + i) % seats.length]].node;
        }
    }

    // ----------------------------------------------------------------------------------------------------------- tally

    /// @notice Tallies the vote of a round.
    /// @param proposers The proposers of the opened proposals, in the order of the ballots' scores.
    /// @param ballots One ballot for each drawn voter. There are at least two.
    /// @param drawnProposers The number of drawn proposers.
    /// @param toleranceMicronats The largest loss increase that an accepted proposal may cause.
    /// @return result The verdicts, together with the number of drawn proposers.
    function tally(
        address[] memory proposers,
        Ballot[] memory ballots,
        uint256 drawnProposers,
        uint32 toleranceMicronats
    ) internal pure returns (Tally memory result) {
        int256 tolerance = int256(uint256(toleranceMicronats));
        result = Tally(drawnProposers, new Verdict[](proposers.length));
        for (uint256 p; p < proposers.length; ++p) {
            VoteCount memory votes = _countVotes(ballots, p, proposers[p], tolerance);
            int256[] memory values = _sortedValues(ballots, p, proposers[p], votes.judges);
            result.verdicts[p] =
                Verdict(proposers[p], _standing(votes), effect(values), isAtLeastHalf(votes.passed, votes.judges));
        }
    }

    /// @notice Returns the effect of a proposal: the median of its judges' values, or 0 if it has only one judge.
    /// @dev Of two middle values it is the one nearer to 0, or 0 if their signs differ.
    /// @param values The judges' values, ascending.
    function effect(int256[] memory values) internal pure returns (int256) {
        uint256 count = values.length;
        if (count < 2) return 0;
        return _nearestToZero(values[(count - 1) / 2], values[count / 2]);
    }

    // --------------------------------------------------------------------------------------------------------- outcome

    /// @notice Returns the phase that follows a tally: Attesting, Rejected or Aborted.
    /// @param result The round's tally.
    /// @param seats The number of seats.
    function phaseAfterTally(Tally memory result, uint256 seats) internal pure returns (Phase) {
        uint256 accepted;
        uint256 refused;
        uint256 undecided;
        for (uint256 p; p < result.verdicts.length; ++p) {
            Standing standing = result.verdicts[p].standing;
            if (standing == Standing.Accepted) ++accepted;
            if (standing == Standing.Refused || standing == Standing.Broken) ++refused;
            if (standing == Standing.Undecided) ++undecided;
        }

        uint256 drawn = result.drawnProposers;
        // Up to half of the seats may be refused. Of two, that would let either make itself the whole model.
        uint256 minAccepted = seats == 2 ? 2 : Math.max(1, Math.saturatingSub(drawn, seats / 2));
        // Two of three networks decide as they would alone, so a missing third proposal cannot save the round.
        if ((seats == 3 ? result.verdicts.length : drawn) - refused < minAccepted) return Phase.Rejected;
        if (undecided != 0) return Phase.Aborted;
        if (accepted >= minAccepted && accepted + refused >= proposalQuorum(drawn, seats)) return Phase.Attesting;
        return Phase.Aborted;
    }

    /// @notice Decides a round by its attestations.
    /// @param digests The digest that each drawn voter attested, or zero if it did not attest.
    /// @param scores The score that each drawn voter attested.
    /// @param minImprovementMicronats The lowest score that counts as an improvement.
    /// @return outcome Final, Rejected or Aborted.
    /// @return aggregateDigest The digest of the new model if the outcome is Final, and zero otherwise.
    /// @return isStagnant Whether a majority attested the same digest with less than the minimum. A rejection alone is
    /// not enough: one of two networks could force it, and have the whole pool paid out.
    function decide(bytes32[] memory digests, int32[] memory scores, uint32 minImprovementMicronats)
        internal
        pure
        returns (Phase outcome, bytes32 aggregateDigest, bool isStagnant)
    {
        bytes32 digest = majorityDigest(digests);
        if (digest == 0) return (Phase.Aborted, 0, false);

        uint256 good;
        uint256 bad;
        uint256 belowMinimum;
        for (uint256 i; i < digests.length; ++i) {
            if (digests[i] != digest) continue;
            if (scores[i] >= 0) ++good;
            else ++bad;
            if (scores[i] < int256(uint256(minImprovementMicronats))) ++belowMinimum;
        }

        isStagnant = isMajority(belowMinimum, digests.length);
        // Half of the voters are enough, but never one alone.
        uint256 minGood = Math.max(2, (digests.length + 1) / 2);
        if (good >= minGood) return (Phase.Final, digest, isStagnant);
        // Two of three decide as they would alone. Among more, the missing voters could have saved the model.
        outcome = digests.length == 3 || digests.length - bad < minGood ? Phase.Rejected : Phase.Aborted;
    }

    /// @notice Returns the entry that makes up more than half of `digests`, or zero if there is none.
    function majorityDigest(bytes32[] memory digests) internal pure returns (bytes32) {
        for (uint256 i; i < digests.length; ++i) {
            uint256 count;
            for (uint256 j; j < digests.length; ++j) {
                if (digests[j] == digests[i]) ++count;
            }
            if (isMajority(count, digests.length)) return digests[i];
        }
        return 0;
    }

    // ---------------------------------------------------------------------------------------------------------- points

    /// @notice Returns a drawn node's share of a round's points.
    /// @param weight The node's pay weight.
    /// @param proposersWeight The sum of the drawn proposers' pay weights.
    function share(uint256 weight, uint256 proposersWeight) internal pure returns (int256) {
        return int256(ROUND_POINTS * Math.min(weight, proposersWeight) / proposersWeight);
    }

    /// @notice Returns the shares that a played round gives a drawn node: its proposal's, less one if it has skipped.
    /// @dev They depend neither on the values of the node's scores nor on whether the round is Final or Rejected, and
    /// an unearned share goes to nobody. What a node measures therefore never changes its points in a played round.
    /// @param isProposalMissing Whether it was drawn to propose, and opened no proposal.
    /// @param hasSkipped Whether it was drawn to vote, and did not reveal, revealed a blank ballot, or did not attest
    /// the majority's aggregate.
    /// @param isSupported Whether at least half of its proposal's judges passed it. That includes a tie of two, which
    /// may keep the proposal out of the model. A sole judge does decide the pay, or else poison would earn a share.
    /// @param effectMicronats The effect of its proposal, or 0.
    /// @param tolerance The largest loss increase that an accepted proposal may cause, in micronats.
    function sharesEarned(
        bool isProposalMissing,
        bool hasSkipped,
        bool isSupported,
        int32 effectMicronats,
        uint32 tolerance
    ) internal pure returns (int256 shares) {
        // Skipping costs one share per round, which this node has lost already. Otherwise the hub could take back a
        // network's earlier pay by going on without it.
        if (isProposalMissing) return 0;
        // The median fails only if a majority of the judges failed it, so a tie costs nothing.
        if (effectMicronats < -int256(uint256(tolerance))) shares = -1;
        else if (isSupported) shares = 1;
        if (hasSkipped) --shares;
    }

    // --------------------------------------------------------------------------------------------------------- private

    function _countVotes(Ballot[] memory ballots, uint256 proposal, address proposer, int256 tolerance)
        private
        pure
        returns (VoteCount memory votes)
    {
        for (uint256 i; i < ballots.length; ++i) {
            Ballot memory ballot = ballots[i];
            if (ballot.voter == proposer) continue;
            ++votes.judges;

            int32 score = ballot.scores[proposal];
            if (!ballot.hasRevealed) {
                ++votes.missing;
            } else if (score != UNAVAILABLE_SCORE) {
                if (score >= -tolerance) ++votes.passed;
                else ++votes.failed;
                if (score > 0) ++votes.gained;
                if (score == BROKEN_SCORE) ++votes.broken;
            }
        }
    }

    function _standing(VoteCount memory votes) private pure returns (Standing) {
        // Otherwise, two of three networks could not go on without the third.
        if (votes.judges == 2 && votes.missing == 1) {
            if (votes.passed == 1) return Standing.Accepted;
            return votes.failed == 1 ? Standing.Refused : Standing.Unscored;
        }
        // Broken leads to a fine, so a single judge's vote is not enough.
        if (votes.broken >= 2 && isMajority(votes.broken, votes.judges)) return Standing.Broken;
        if (isMajority(votes.failed, votes.judges)) return Standing.Refused;
        // One judge outvotes the other only if it measured a gain. Seeing no harm does not answer an objection.
        if (votes.judges == 2 && votes.passed == 1 && votes.gained == 0) {
            return votes.failed == 1 ? Standing.Refused : Standing.Unscored;
        }
        if (isAtLeastHalf(votes.passed, votes.judges)) return Standing.Accepted;
        if (isAtLeastHalf(votes.passed + votes.missing, votes.judges)) return Standing.Undecided;
        return Standing.Unscored;
    }

    /// @dev Returns one value for each judge, ascending. A judge that did not reveal has the value 0.
    function _sortedValues(Ballot[] memory ballots, uint256 proposal, address proposer, uint256 judges)
        private
        pure
        returns (int256[] memory)
    {
        int256[] memory values = new int256[](judges);
        uint256 next;
        for (uint256 i; i < ballots.length; ++i) {
            if (ballots[i].voter != proposer) values[next++] = _value(ballots[i].scores[proposal]);
        }
        return Sorting.ascending(values);
    }

    /// @dev Returns what a score counts as in an effect.
    function _value(int32 score) private pure returns (int256) {
        if (score == BROKEN_SCORE) return -SCORE_LIMIT_MICRONATS;
        if (score == UNAVAILABLE_SCORE) return 0;
        return score;
    }

    /// @dev Returns the number between `lower` and `upper` that is nearest to 0.
    function _nearestToZero(int256 lower, int256 upper) private pure returns (int256) {
        if (lower > 0) return lower;
        if (upper < 0) return upper;
        return 0;
    }
}
