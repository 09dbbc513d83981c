// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {BROKEN_SCORE, ROUND_POINTS, SCORE_LIMIT_MICRONATS, Standing, UNAVAILABLE_SCORE} from "../Types.sol";
import {Sorting} from "./Sorting.sol";

/// What the voters said of one proposal. Nodes are named by their places among the drawn.
struct Scores {
    uint256 proposer;
    bool proposerVotes;
    /// By node; UNAVAILABLE_SCORE where none counts.
    int256[] given;
    /// `Rules.order(given)`.
    uint256[] ordered;
}

/// The arithmetic of a round, as in `contracts/settlement.py`: pure, in integers, every division towards zero. Scores
/// and tolerances are micronats of 32 bits, so nothing that is unchecked can overflow.
library Rules {
    int256 private constant LIMIT = SCORE_LIMIT_MICRONATS;
    int256 private constant PROPOSERS_POINTS = 600_000;
    int256 private constant VOTERS_POINTS = int256(ROUND_POINTS) - PROPOSERS_POINTS;

    /// More than half.
    function isMost(uint256 some, uint256 all) internal pure returns (bool) {
        return some > all / 2;
    }

    /// 0 … size − 1 in the order of a Fisher-Yates shuffle.
    function shuffle(bytes32 seed, uint256 size) internal pure returns (uint256[] memory seats) {
        seats = new uint256[](size);
        for (uint256 i; i < size; ++i) {
            seats[i] = i;
        }
        for (uint256 i; i < size; ++i) {
            uint256 j = i + uint256(keccak256(abi.encode(seed, i))) % (size - i);
            (seats[i], seats[j]) = (seats[j], seats[i]);
        }
    }

    /// Each seat's rank as a proposer and as a voter, from 1. The first of `shuffled` propose, those in debt last. Of the
    /// others the first vote, then the proposers too. Neither role may have more places than there are seats.
    function ranks(uint256[] memory shuffled, uint256 inDebt, uint256 proposers, uint256 voters)
        internal
        pure
        returns (uint256[] memory asProposer, uint256[] memory asVoter)
    {
        uint256 size = shuffled.length;
        (asProposer, asVoter) = (new uint256[](size), new uint256[](size));
        uint256 count;
        // Twice through the list: for the seats whose bit is 0, then for those whose bit is 1.
        for (uint256 i; count < proposers; ++i) {
            uint256 seat = shuffled[i % size];
            if ((inDebt >> seat) & 1 == i / size) asProposer[seat] = ++count;
        }
        count = 0;
        for (uint256 i; i < size; ++i) {
            uint256 seat = shuffled[i];
            uint256 rank = asProposer[seat] == 0 ? ++count : size - proposers + asProposer[seat];
            if (rank <= voters) asVoter[seat] = rank;
        }
    }

    /// The scores that count, ascending, each raised by LIMIT. BROKEN counts as −LIMIT.
    function order(int256[] memory given) internal pure returns (uint256[] memory ordered) {
        ordered = new uint256[](given.length);
        uint256 count;
        unchecked {
            for (uint256 i; i < given.length; ++i) {
                int256 score = given[i];
                if (score != UNAVAILABLE_SCORE) ordered[count++] = score == BROKEN_SCORE ? 0 : uint256(score + LIMIT);
            }
        }
        return Sorting.ascending(ordered, count);
    }

    /// The median. Of an even number: the one of the middle two that is nearer to 0, or 0 between them. 0 of fewer than two.
    function effect(uint256[] memory ordered) internal pure returns (int256) {
        return _effectIfPraised(ordered, UNAVAILABLE_SCORE, false);
    }

    /// The standing of a proposal that is not forfeited; `judges` were to score it.
    function standing(Scores memory scores, uint256 judges, uint24 tolerance) internal pure returns (Standing) {
        uint256 count = scores.ordered.length;
        if (count > 1 && _areAllBroken(scores.given)) return Standing.Broken;
        if (!isMost(count, judges)) return Standing.Unscored;
        // One is most only of one: two partners judge each other.
        int256 measured = count == 1 ? int256(scores.ordered[0]) - LIMIT : effect(scores.ordered);
        return measured >= -int256(uint256(tolerance)) ? Standing.Accepted : Standing.Refused;
    }

    /// What a final round credits to each of the drawn nodes.
    function points(Scores[] memory proposals, uint256 drawn, uint256 voters) internal pure returns (int32[] memory) {
        int32[] memory earned = new int32[](drawn);
        int256 votersPart = VOTERS_POINTS / int256(voters);
        for (uint256 node; node < drawn; ++node) {
            earned[node] = int32(_telling(proposals, node) * votersPart);
        }
        for (uint256 i; i < proposals.length; ++i) {
            earned[proposals[i].proposer] += int32(_forAdding(proposals, i));
        }
        return earned;
    }

    /// In proportion to the effects. Rivals count as if the proposer had praised them, so no vote changes its own pay.
    function _forAdding(Scores[] memory proposals, uint256 mine) private pure returns (int256) {
        int256 own = effect(proposals[mine].ordered);
        if (own == 0) return 0;
        uint256 node = proposals[mine].proposer;
        int256 total = own < 0 ? -own : own;
        for (uint256 i; i < proposals.length; ++i) {
            if (i == mine) continue;
            int256 rival =
                _effectIfPraised(proposals[i].ordered, proposals[i].given[node], proposals[mine].proposerVotes);
            if (rival > 0) total += rival;
        }
        return PROPOSERS_POINTS * own / total;
    }

    /// 1 if the voter scored what the others found best above what they found worst, −1 for the contrary, else 0. Of
    /// equal proposals the first counts.
    function _telling(Scores[] memory proposals, uint256 voter) private pure returns (int256) {
        (int256 best, int256 worst) = (type(int256).min, type(int256).max);
        (int256 ofBest, int256 ofWorst) = (0, 0);
        for (uint256 i; i < proposals.length; ++i) {
            Scores memory scores = proposals[i];
            int256 score = scores.given[voter];
            if (score == UNAVAILABLE_SCORE) continue;
            int256 found = _effectIfPraised(scores.ordered, score, true);
            if (found > best) (best, ofBest) = (found, score);
            if (found < worst) (worst, ofWorst) = (found, score);
        }
        if (ofBest == ofWorst) return 0;
        return ofBest > ofWorst ? int256(1) : -1;
    }

    /// The effect if a voter had given LIMIT instead of `score`, UNAVAILABLE included. Who is no voter changes nothing.
    function _effectIfPraised(uint256[] memory ordered, int256 score, bool isVoter) private pure returns (int256) {
        uint256 count = isVoter && score == UNAVAILABLE_SCORE ? ordered.length + 1 : ordered.length;
        if (count < 2) return 0;
        unchecked {
            int256 lower = _atIfPraised(ordered, (count - 1) / 2, score);
            if (lower >= 0) return lower;
            int256 upper = _atIfPraised(ordered, count / 2, score);
            return upper < 0 ? upper : int256(0);
        }
    }

    /// No need to sort again: from `score` on, all move down one place, and LIMIT comes last.
    function _atIfPraised(uint256[] memory ordered, uint256 place, int256 score) private pure returns (int256) {
        unchecked {
            if (score != UNAVAILABLE_SCORE && int256(ordered[place]) - LIMIT >= score) ++place;
            return place == ordered.length ? LIMIT : int256(ordered[place]) - LIMIT;
        }
    }

    function _areAllBroken(int256[] memory given) private pure returns (bool) {
        for (uint256 i; i < given.length; ++i) {
            if (given[i] != BROKEN_SCORE && given[i] != UNAVAILABLE_SCORE) return false;
        }
        return true;
    }
}
