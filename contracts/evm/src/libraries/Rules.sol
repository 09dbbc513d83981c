// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {SignedMath} from "@openzeppelin/contracts/utils/math/SignedMath.sol";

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
/// @param values The value of each judge's score, ascending. The judges are the drawn voters without the proposer.
struct Verdict {
    address proposer;
    Standing standing;
    int256 effect;
    int256[] values;
}

/// @notice The result of a round's vote.
/// @param drawnProposers The number of drawn proposers, including those without an opened proposal.
/// @param tolerance The largest loss increase that an accepted proposal may cause, in micronats.
/// @param ballots One ballot for each drawn voter.
/// @param verdicts One verdict for each opened proposal, in the order of the ballots' scores.
struct Tally {
    uint256 drawnProposers;
    int256 tolerance;
    Ballot[] ballots;
    Verdict[] verdicts;
}

/// @title Rules
/// @notice The rules of a round as pure functions: draw, tally, outcome and points.
/// @dev `docs/reference/protocol.md` specifies them, and `contracts/protocol/settlement.py` implements them in Python.
/// Every division rounds towards zero.
/// Every threshold is a share of the nodes that were drawn, never of those whose messages arrived,
/// so a relayer that drops votes can abort a round but cannot change its decision.
library Rules {
    /// @dev The points that the proposers of a Final round share.
    int256 private constant PROPOSER_POINTS = 600_000;
    /// @dev The points that the voters of a Final round share.
    int256 private constant VOTER_POINTS = int256(ROUND_POINTS) - PROPOSER_POINTS;
    /// @dev With fewer voters, a single other judge would decide the ranking that a voter is paid for.
    uint256 private constant MIN_VOTERS_FOR_RANKING = 4;

    /// @dev How the judges of one proposal voted. `failed` includes `broken`. UNAVAILABLE counts only in `judges`.
    struct VoteCount {
        uint256 judges;
        uint256 passed;
        uint256 failed;
        uint256 broken;
        uint256 missing;
    }

    /// @dev A voter's value for a proposal, and the proposal's effect with that value replaced by 0.
    struct Comparison {
        bool isScored;
        int256 value;
        int256 referenceEffect;
    }

    /// @notice Returns whether `count` is more than half of `total`.
    function isMajority(uint256 count, uint256 total) internal pure returns (bool) {
        return 2 * count > total;
    }

    /// @notice Returns whether `count` is at least half of `total`.
    function isAtLeastHalf(uint256 count, uint256 total) internal pure returns (bool) {
        return 2 * count >= total;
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
    /// @return proposers The first of the shuffled seats. Seats in debt are taken only if there are no others left.
    /// @return voters The first of the remaining shuffled seats, followed by proposers if those are too few.
    function draw(bytes32 seed, Seat[] memory seats, uint256 proposerCount, uint256 voterCount)
        internal
        pure
        returns (address[] memory proposers, address[] memory voters)
    {
        uint256[] memory order = shuffle(seed, seats.length);
        bool[] memory isProposer = new bool[](seats.length);

        proposers = new address[](proposerCount);
        uint256 count;
        for (uint256 i; i < order.length && count < proposerCount; ++i) {
            if (seats[order[i]].isInDebt) continue;
            proposers[count++] = seats[order[i]].node;
            isProposer[i] = true;
        }
        for (uint256 i; count < proposerCount; ++i) {
            if (isProposer[i]) continue;
            proposers[count++] = seats[order[i]].node;
            isProposer[i] = true;
        }

        voters = new address[](voterCount);
        count = 0;
        for (uint256 i; i < order.length && count < voterCount; ++i) {
            if (!isProposer[i]) voters[count++] = seats[order[i]].node;
        }
        for (uint256 i; count < voterCount; ++i) {
            voters[count++] = proposers[i];
        }
    }

    // ----------------------------------------------------------------------------------------------------------- tally

    /// @notice Tallies the vote of a round.
    /// @param proposers The proposers of the opened proposals, in the order of the ballots' scores.
    /// @param ballots One ballot for each drawn voter. There are at least two.
    /// @param drawnProposers The number of drawn proposers.
    /// @param toleranceMicronats The largest loss increase that an accepted proposal may cause.
    /// @return result The verdicts, together with the arguments that the outcome and the points depend on.
    function tally(
        address[] memory proposers,
        Ballot[] memory ballots,
        uint256 drawnProposers,
        uint32 toleranceMicronats
    ) internal pure returns (Tally memory result) {
        int256 tolerance = int256(uint256(toleranceMicronats));
        result = Tally(drawnProposers, tolerance, ballots, new Verdict[](proposers.length));
        for (uint256 p; p < proposers.length; ++p) {
            VoteCount memory votes = _countVotes(ballots, p, proposers[p], tolerance);
            int256[] memory values = _sortedValues(ballots, p, proposers[p], votes.judges);
            result.verdicts[p] = Verdict(proposers[p], _standing(votes), effect(values), values);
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

    /// @notice Returns the effect that a proposal would have if one judge's value were replaced.
    /// @param values The judges' values, ascending.
    /// @param removed The value to replace. It must occur in `values`.
    /// @param inserted The value to put in its place.
    function effectWith(int256[] memory values, int256 removed, int256 inserted) internal pure returns (int256) {
        uint256 count = values.length;
        if (count < 2) return 0;
        int256 lower = _valueAfterReplacing(values, (count - 1) / 2, removed, inserted);
        int256 upper = _valueAfterReplacing(values, count / 2, removed, inserted);
        return _nearestToZero(lower, upper);
    }

    // --------------------------------------------------------------------------------------------------------- outcome

    /// @notice Returns the phase that follows a tally: Attesting, Rejected or Aborted.
    function phaseAfterTally(Tally memory result) internal pure returns (Phase) {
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
        if (isMajority(refused, drawn)) return Phase.Rejected;
        if (undecided != 0) return Phase.Aborted;
        if (isAtLeastHalf(accepted, drawn) && isMajority(accepted + refused, drawn)) return Phase.Attesting;
        return Phase.Aborted;
    }

    /// @notice Decides a round by its attestations.
    /// @param digests The digest that each drawn voter attested, or zero if it did not attest.
    /// @param scores The score that each drawn voter attested.
    /// @return outcome Final, Rejected or Aborted.
    /// @return aggregateDigest The digest of the new model if the outcome is Final, and zero otherwise.
    function decide(bytes32[] memory digests, int32[] memory scores)
        internal
        pure
        returns (Phase outcome, bytes32 aggregateDigest)
    {
        bytes32 digest = _majorityDigest(digests);
        if (digest == 0) return (Phase.Aborted, 0);

        uint256 good;
        uint256 bad;
        for (uint256 i; i < digests.length; ++i) {
            if (digests[i] != digest) continue;
            if (scores[i] >= 0) ++good;
            else ++bad;
        }

        if (isAtLeastHalf(good, digests.length)) return (Phase.Final, digest);
        if (isMajority(bad, digests.length)) return (Phase.Rejected, 0);
        return (Phase.Aborted, 0);
    }

    // ---------------------------------------------------------------------------------------------------------- points

    /// @notice Returns the points that a Final round gives for a proposal. They are negative for a harmful one.
    /// @dev A proposal's weight is the tolerance plus its effect, and it earns its share of the sum of the weights. A
    /// proposer without an opened proposal counts with an effect of 0, so leaving it out does not hand its share over.
    /// @param result The round's tally.
    /// @param index The proposal's position in `result.verdicts`.
    function proposerPoints(Tally memory result, uint256 index) internal pure returns (int256) {
        Verdict memory verdict = result.verdicts[index];
        if (!_isDecided(verdict.standing)) return 0;
        int256 weight = result.tolerance + verdict.effect;
        if (verdict.standing != Standing.Accepted) weight = SignedMath.min(weight, 0);
        if (weight == 0) return 0;

        int256 unopened = int256(result.drawnProposers - result.verdicts.length);
        int256 rivals = _rivalWeights(result, index) + unopened * result.tolerance;
        return PROPOSER_POINTS * weight / (int256(SignedMath.abs(weight)) + rivals);
    }

    /// @notice Returns the points that a Final round gives for a ballot. They are never negative.
    /// @dev The voter's equal share is scaled by two fractions, both over the other nodes' decided proposals: how many
    /// of its scores agree with the standing, and how well its scores rank the proposals.
    /// @param result The round's tally.
    /// @param index The ballot's position in `result.ballots`.
    function voterPoints(Tally memory result, uint256 index) internal pure returns (int256) {
        Ballot memory ballot = result.ballots[index];
        if (!ballot.hasRevealed) return 0;

        Comparison[] memory comparisons = new Comparison[](result.verdicts.length);
        uint256 decided;
        int256 agreed;
        for (uint256 p; p < result.verdicts.length; ++p) {
            Verdict memory verdict = result.verdicts[p];
            if (verdict.proposer == ballot.voter || !_isDecided(verdict.standing)) continue;
            int32 score = ballot.scores[p];
            if (_agrees(score, verdict.standing, result.tolerance)) ++agreed;
            Comparison memory comparison = comparisons[decided++];
            comparison.isScored = score != UNAVAILABLE_SCORE;
            comparison.value = _value(score);
            comparison.referenceEffect = effectWith(verdict.values, comparison.value, 0);
        }
        if (decided == 0) return 0;

        (int256 right, int256 total) = _rankingGaps(comparisons, decided);
        // A head start, so that a wrong ranking costs little where the proposals differ only by noise.
        right += result.tolerance / 4;
        total += result.tolerance / 4;
        if (result.ballots.length < MIN_VOTERS_FOR_RANKING || total == 0) (right, total) = (1, 1);
        int256 share = VOTER_POINTS / int256(result.ballots.length);
        return share * agreed * right / (int256(decided) * total);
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
                if (_passes(score, tolerance)) ++votes.passed;
                else ++votes.failed;
                if (score == BROKEN_SCORE) ++votes.broken;
            }
        }
    }

    function _standing(VoteCount memory votes) private pure returns (Standing) {
        // Broken leads to a fine, so a single judge's vote is not enough.
        if (votes.broken >= 2 && isMajority(votes.broken, votes.judges)) return Standing.Broken;
        if (isMajority(votes.failed, votes.judges)) return Standing.Refused;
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

    /// @dev Returns whether a score is a number within the tolerance. BROKEN and UNAVAILABLE lie below every tolerance.
    function _passes(int32 score, int256 tolerance) private pure returns (bool) {
        return score >= -tolerance;
    }

    /// @dev Returns whether a score is on the side of a decided standing.
    function _agrees(int32 score, Standing standing, int256 tolerance) private pure returns (bool) {
        if (score == UNAVAILABLE_SCORE) return false;
        return _passes(score, tolerance) == (standing == Standing.Accepted);
    }

    function _isDecided(Standing standing) private pure returns (bool) {
        return standing == Standing.Accepted || standing == Standing.Refused || standing == Standing.Broken;
    }

    /// @dev Returns the number between `lower` and `upper` that is nearest to 0.
    function _nearestToZero(int256 lower, int256 upper) private pure returns (int256) {
        if (lower > 0) return lower;
        if (upper < 0) return upper;
        return 0;
    }

    /// @dev Returns `values[index]` as it would be after replacing `removed` with `inserted` and sorting again. Sorting
    /// once for every voter and proposal would not fit into a block. The new entry at `index` is `inserted`, clamped
    /// between the entries at `index - 1` and `index` of the list without `removed`.
    function _valueAfterReplacing(int256[] memory values, uint256 index, int256 removed, int256 inserted)
        private
        pure
        returns (int256)
    {
        if (index > 0) {
            int256 floor = _valueAfterRemoving(values, index - 1, removed);
            if (inserted < floor) return floor;
        }
        if (index < values.length - 1) {
            int256 ceiling = _valueAfterRemoving(values, index, removed);
            if (inserted > ceiling) return ceiling;
        }
        return inserted;
    }

    /// @dev Returns `values[index]` as it would be after taking one occurrence of `removed` out of the sorted list.
    function _valueAfterRemoving(int256[] memory values, uint256 index, int256 removed) private pure returns (int256) {
        return values[index] < removed ? values[index] : values[index + 1];
    }

    /// @dev Returns the sum of the positive weights of the opened proposals other than the one at `index`. Each is
    /// weighed as if that one's proposer, where it is a drawn voter, had given it the highest score. No proposer can
    /// therefore raise its own points by its vote.
    function _rivalWeights(Tally memory result, uint256 index) private pure returns (int256 sum) {
        address proposer = result.verdicts[index].proposer;
        uint256 position;
        while (position < result.ballots.length && result.ballots[position].voter != proposer) ++position;
        bool isVoter = position < result.ballots.length;

        for (uint256 p; p < result.verdicts.length; ++p) {
            if (p == index) continue;
            Verdict memory rival = result.verdicts[p];
            int256 rivalEffect = isVoter
                ? effectWith(rival.values, _value(result.ballots[position].scores[p]), SCORE_LIMIT_MICRONATS)
                : rival.effect;
            sum += SignedMath.max(0, result.tolerance + rivalEffect);
        }
    }

    /// @dev Sums the gaps between the reference effects over all pairs of the first `count` comparisons. `total` covers
    /// every pair, and `right` those pairs that the voter scored in the same order.
    function _rankingGaps(Comparison[] memory comparisons, uint256 count)
        private
        pure
        returns (int256 right, int256 total)
    {
        // At most 120 gaps of at most 16,000,000 are added, which cannot overflow.
        unchecked {
            for (uint256 i; i < count; ++i) {
                Comparison memory a = comparisons[i];
                for (uint256 j; j < i; ++j) {
                    Comparison memory b = comparisons[j];
                    bool isABetter = a.referenceEffect > b.referenceEffect;
                    int256 gap =
                        isABetter ? a.referenceEffect - b.referenceEffect : b.referenceEffect - a.referenceEffect;
                    total += gap;
                    if (a.isScored && b.isScored && (isABetter ? a.value > b.value : b.value > a.value)) right += gap;
                }
            }
        }
    }

    /// @dev Returns the entry that makes up more than half of `digests`, or zero if there is none.
    function _majorityDigest(bytes32[] memory digests) private pure returns (bytes32) {
        for (uint256 i; i < digests.length; ++i) {
            uint256 count;
            for (uint256 j; j < digests.length; ++j) {
                if (digests[j] == digests[i]) ++count;
            }
            if (isMajority(count, digests.length)) return digests[i];
        }
        return 0;
    }
}
