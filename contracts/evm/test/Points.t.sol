// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract PointsTest is Base {
    function test_FinalRoundCreditsPointsThatAccumulateAcrossRounds() public {
        int32[] memory points = new int32[](4);
        (points[0], points[1], points[2], points[3]) = (250_000, 250_000, 250_000, 250_000);
        address[] memory nodes = tasks.approvedOf(task);
        c.playTo(Phase.Attesting);
        vm.expectEmit();
        emit IRounds.Settled(task, 1, nodes, points, new Fault[](4));
        c.play();
        c.play();
        for (uint256 i; i < 4; ++i) {
            vm.assertEq(c.points(i), 2 * points[i]);
        }
        vm.assertEq(rounds.earnedOf(task), 2 * ROUND_POINTS);
    }

    function test_AMissingOrUnscoredProposalEarnsNothingAndItsShareGoesToNobody() public {
        c.playWith(Phase.Opening, first(3));
        c.score(ALL, 3, UNAVAILABLE_SCORE);
        c.play();
        vm.assertEq(c.points(2), 2 * 250_000);
        vm.assertEq(c.points(3), 0);
    }

    function test_HarmfulProposalLosesPointsAndDebtIsExcludedFromEarnedTotal() public {
        c.score(ALL, 0, -1);
        c.play();
        vm.assertEq(c.points(0), -250_000);
        vm.assertEq(rounds.earnedOf(task), uint256(750_000));
        c.score(ALL, 0, 0);
        c.play();
        c.play();
        vm.assertEq(c.points(0), 250_000);
        vm.assertEq(rounds.earnedOf(task), uint256(2_500_000));
    }

    function test_OnlyProposersEarnPointsAlsoIfTheyAreNoVoters() public {
        c.start(12, 2, 3);
        c.play();
        for (uint256 i; i < 12; ++i) {
            vm.assertEq(c.points(i), c.seat(i).proposerRank != 0 ? int256(500_000) : int256(0));
        }
    }

    function test_PointsAreTrackedPerGroup() public {
        uint64[4] memory groups = [8, 9, 16, type(uint64).max];
        for (uint256 i; i < 4; ++i) {
            c.admit(4 + i, groups[i]);
        }
        for (uint256 i; i < 4; ++i) {
            c.score(ALL, 4 + i, int32(uint32(i + 1)));
        }
        task = c.create(c.terms(), ~first(4));
        c.play();
        for (uint256 i; i < 4; ++i) {
            vm.assertEq(rounds.pointsOf(task, groups[i]), 250_000);
        }
        for (uint256 group; group < 8; ++group) {
            vm.assertEq(rounds.pointsOf(task, uint64(group)), 0);
        }
    }
}
