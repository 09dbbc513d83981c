// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract PointsTest is Base {
    function test_AUsualRound() public {
        int32[] memory points = new int32[](4);
        (points[0], points[1], points[2], points[3]) = (160_000, 220_000, 280_000, 340_000);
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

    function test_AlwaysTheSameScoreEarnsNothingAndTheReverseCosts() public {
        for (uint256 i; i < 4; ++i) {
            c.score(only(0), i, 8e6);
        }
        c.play();
        vm.assertEq(c.points(0), 60_000);
        c.score(only(0), 3, 0);
        c.play();
        vm.assertEq(c.points(0), 60_000 + 60_000 - 100_000);
    }

    function test_HarmCostsAndADebtIsNotEarned() public {
        c.score(ALL, 0, -900_000);
        c.play();
        vm.assertEq(c.points(0), -300_000 + 100_000);
        vm.assertEq(rounds.earnedOf(task), uint256(899_999));
        c.score(ALL, 0, 900_000);
        c.play();
        vm.assertEq(c.points(0), 200_000);
        vm.assertEq(rounds.earnedOf(task), uint256(200_000 + c.points(1) + c.points(2) + c.points(3)));
    }

    function test_WhoIsInDebtOnlyVotesAndANewcomerIsNotInDebt() public {
        for (uint256 debtor; debtor < 4; ++debtor) {
            uint256 before = vm.snapshotState();
            c.score(ALL, debtor, -8e6);
            c.play();
            c.grow(5);
            c.join(4);
            c.useSeed(bytes32(debtor + 1));
            c.playTo(Phase.Training);
            vm.assertEq(c.idle(), debtor);
            vm.assertTrue(c.seat(debtor).voterRank == 1);
            vm.revertToState(before);
        }
    }

    function test_AllWhoAreDrawnEarnAndNobodyElse() public {
        c.start(12, 2, 3);
        c.play();
        for (uint256 i; i < 12; ++i) {
            vm.assertEq(c.points(i) > 0, c.seat(i).proposerRank + c.seat(i).voterRank != 0);
        }
    }

    function test_AProposerThatIsNoVoterPraisesNobody() public {
        c.start(5, 2, 3);
        c.playTo(Phase.Committing);
        uint256 proposer = c.idle();
        uint256 voter;
        while (!c.owes(voter)) ++voter;
        for (uint256 i; i < 5; ++i) {
            c.score(ALL, i, 900);
            c.score(only(voter), i, 100);
        }
        do {
            ++voter;
        } while (!c.owes(voter));
        c.playWith(Phase.Committing, ~only(voter));
        vm.assertEq(c.points(proposer), 300_000);
    }

    function test_GroupsKeepTheirOwnBalances() public {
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
            vm.assertEq(rounds.pointsOf(task, groups[i]), 160_000 + 60_000 * int256(i));
        }
        for (uint256 group; group < 8; ++group) {
            vm.assertEq(rounds.pointsOf(task, uint64(group)), 0);
        }
    }
}
