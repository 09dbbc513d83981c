// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Arrays} from "@openzeppelin/contracts/utils/Arrays.sol";

import {Rules, Scores} from "../src/libraries/Rules.sol";
import {BROKEN_SCORE, UNAVAILABLE_SCORE} from "../src/Types.sol";
import {bound, vm} from "./helpers/Vm.sol";

/// The arithmetic, against the same rules written the slow and plain way.
contract RulesTest {
    uint256 private constant NOBODY = type(uint256).max;
    uint256 private constant NO_VOTER = 1;
    uint256[] private list;

    function testFuzz_TheShuffleTakesEachSeatOutOfThoseLeft(bytes32 seed, uint8 size) public {
        size %= 24;
        uint256[] memory shuffled = Rules.shuffle(seed, size);
        for (uint256 i; i < size; ++i) {
            list.push(i);
        }
        for (uint256 i; i < size; ++i) {
            uint256 j = i + uint256(keccak256(abi.encode(seed, i))) % (size - i);
            vm.assertEq(shuffled[i], list[j]);
            list[j] = list[i];
        }
    }

    function testFuzz_RolesFollowTheShuffle(bytes32 seed, uint256 size, uint256 proposers, uint256 voters) public {
        size = bound(size, 2, 12);
        (proposers, voters) = (bound(proposers, 2, size), bound(voters, 2, size));
        uint256 inDebt = uint256(keccak256(abi.encode(seed)));
        uint256[] memory shuffled = Rules.shuffle(seed, size);
        (uint256[] memory asProposer, uint256[] memory asVoter) = Rules.ranks(shuffled, inDebt, proposers, voters);
        for (uint256 debt; debt < 2; ++debt) {
            for (uint256 i; i < size; ++i) {
                if ((inDebt >> shuffled[i]) % 2 == debt) list.push(shuffled[i]);
            }
        }
        for (uint256 i; i < size; ++i) {
            vm.assertEq(asProposer[list[i]], i < proposers ? i + 1 : 0);
            if (asProposer[shuffled[i]] == 0) list.push(shuffled[i]);
        }
        for (uint256 i; i < proposers; ++i) {
            list.push(list[i]);
        }
        for (uint256 i; i < size; ++i) {
            vm.assertEq(asVoter[list[size + i]], i < voters ? i + 1 : 0);
        }
    }

    function testFuzz_PointsAreThoseOfThePlainRules(uint256 seed) public pure {
        (Scores[] memory all, uint256 size) = _round(seed);
        int32[] memory points = Rules.points(all, size, size);
        int256 earned;
        for (uint256 i; i < size; ++i) {
            vm.assertEq(points[i], _forAdding(all, i) + _telling(all, i) * (400_000 / int256(size)));
            if (points[i] > 0) earned += points[i];
        }
        vm.assertTrue(earned <= 1_000_000);
    }

    function testFuzz_NoVoteChangesItsVotersPayAsAProposer(uint256 seed, uint256 other) public pure {
        (Scores[] memory all, uint256 size) = _round(seed);
        // With so many voters their part is 0.
        int32 before = Rules.points(all, size, 1e6)[0];
        for (uint256 p = 1; p < all.length; ++p) {
            all[p].given[0] = _score(other, p);
            all[p].ordered = Rules.order(all[p].given);
        }
        vm.assertEq(Rules.points(all, size, 1e6)[0], before);
    }

    function testFuzz_AMinorityCannotMoveTheEffect(uint256 seed, int24 truth, uint8 count) public pure {
        int256[] memory given = new int256[](bound(count, 3, 64));
        for (uint256 i; i < given.length; ++i) {
            given[i] = 2 * (i + 1) < given.length ? _score(seed, i) : truth / 2;
        }
        vm.assertEq(Rules.effect(Rules.order(given)), truth / 2);
    }

    /// The first nodes propose, and all vote but the second.
    function _round(uint256 seed) private pure returns (Scores[] memory all, uint256 size) {
        seed = uint256(keccak256(abi.encode(seed)));
        size = 2 + seed % 6;
        all = new Scores[](1 + (seed >> 8) % size);
        for (uint256 p; p < all.length; ++p) {
            int256[] memory given = new int256[](size);
            for (uint256 i; i < size; ++i) {
                given[i] = i == p || i == NO_VOTER ? UNAVAILABLE_SCORE : _score(seed, 8 * p + i);
            }
            all[p] = Scores(p, p != NO_VOTER, given, Rules.order(given));
        }
    }

    /// Ties, edges and sentinels are frequent.
    function _score(uint256 seed, uint256 i) private pure returns (int256) {
        uint256 dice = uint256(keccak256(abi.encode(seed, i)));
        int32[8] memory edges = [BROKEN_SCORE, UNAVAILABLE_SCORE, -8e6, 8e6, -1, 0, 1, 2];
        return dice % 11 < 8 ? edges[dice % 11] : int256(dice % 16e6) - 8e6;
    }

    function _effect(int256[] memory given, uint256 praisedBy) private pure returns (int256) {
        uint256[] memory raised = new uint256[](given.length);
        uint256 count;
        for (uint256 i; i < given.length; ++i) {
            if (i == NO_VOTER || (given[i] == UNAVAILABLE_SCORE && i != praisedBy)) continue;
            raised[count++] = i == praisedBy ? 16e6 : given[i] < -8e6 ? 0 : uint256(given[i] + 8e6);
        }
        if (count < 2) return 0;
        raised = Arrays.sort(Arrays.slice(raised, 0, count));
        (int256 lower, int256 upper) = (int256(raised[(count - 1) / 2]) - 8e6, int256(raised[count / 2]) - 8e6);
        return lower > 0 ? lower : upper < 0 ? upper : int256(0);
    }

    function _forAdding(Scores[] memory all, uint256 node) private pure returns (int256) {
        int256 own = node < all.length ? _effect(all[node].given, NOBODY) : int256(0);
        if (own == 0) return 0;
        int256 rivals;
        for (uint256 p; p < all.length; ++p) {
            int256 rival = _effect(all[p].given, node);
            if (p != node && rival > 0) rivals += rival;
        }
        return own > 0 ? 600_000 * own / (own + rivals) : -(600_000 * -own / (rivals - own));
    }

    function _telling(Scores[] memory all, uint256 voter) private pure returns (int256) {
        (uint256 best, uint256 worst) = (NOBODY, NOBODY);
        int256[] memory found = new int256[](all.length);
        for (uint256 p; p < all.length; ++p) {
            if (all[p].given[voter] == UNAVAILABLE_SCORE) continue;
            found[p] = _effect(all[p].given, voter);
            if (best == NOBODY || found[p] > found[best]) best = p;
            if (worst == NOBODY || found[p] < found[worst]) worst = p;
        }
        if (best == NOBODY || found[best] == found[worst]) return 0;
        int256 gap = all[best].given[voter] - all[worst].given[voter];
        return gap > 0 ? int256(1) : gap < 0 ? -1 : int256(0);
    }
}
