// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract PointsTest is Base {
    function test_FinalRoundCreditsPointsThatAccumulateAcrossRounds() public {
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

    function test_VoterPointsScaleWithCorrectlyRankedEffectGaps() public {
        for (uint256 i; i < 4; ++i) {
            c.score(only(0), i, 8e6);
        }
        c.play();
        vm.assertEq(c.points(0), 60_000);
        // Of the gaps 1-2, 1-3 and 2-3, of 0.1, 0.2 and 0.1 nats, the first two are now in the right order.
        c.score(only(0), 1, 0);
        c.play();
        vm.assertEq(c.points(0), 60_000 + 60_000 + 75_000);
    }

    function test_VoterPointsScaleWithAgreementWithStandings() public {
        c.score(only(0), 1, -1);
        c.play();
        vm.assertEq(c.points(0), 60_000 + 66_666);
    }

    function test_UnavailableScoreEarnsNoAgreementOrRankingCredit() public {
        c.score(only(0), 1, UNAVAILABLE_SCORE);
        c.play();
        vm.assertEq(c.points(0), 60_000 + 16_666);
    }

    function test_QuarterOfToleranceCountsAsCorrectlyRanked() public {
        c.useTolerance(400_000);
        c.start(4, 4, 4);
        for (uint256 i; i < 4; ++i) {
            c.score(only(0), i, 8e6);
        }
        c.play();
        vm.assertEq(c.points(0), 115_384 + 20_000);
    }

    function test_RankingIsIgnoredWithThreeVoters() public {
        c.start(3, 4, 4);
        c.score(only(0), 1, 400_000);
        c.play();
        vm.assertEq(c.points(0), 100_000 + 133_333);
    }

    function test_ProposerWeightIsEffectPlusTolerance() public {
        c.useTolerance(250_000);
        c.start(4, 4, 4);
        c.play();
        for (uint256 i; i < 4; ++i) {
            vm.assertEq(c.points(i), 105_000 + 30_000 * int256(i) + 100_000);
        }
    }

    function test_MissingProposalStillCountsToleranceInTotalWeight() public {
        c.useTolerance(200_000);
        c.start(4, 4, 4);
        c.playWith(Phase.Opening, first(3));
        vm.assertEq(c.points(2), 214_285 + 100_000);
        vm.assertEq(c.points(3), 100_000);
    }

    function test_AnUnscoredProposalEarnsNothingAndIsLeftOutOfTheVotersPoints() public {
        c.useTolerance(200_000);
        c.start(4, 4, 4);
        c.score(ALL, 3, UNAVAILABLE_SCORE);
        c.play();
        vm.assertEq(c.points(2), 214_285 + 100_000);
        vm.assertEq(c.points(3), 100_000);
    }

    function test_HarmfulProposalLosesPointsAndDebtIsExcludedFromEarnedTotal() public {
        c.score(ALL, 0, -900_000);
        c.play();
        vm.assertEq(c.points(0), -300_000 + 100_000);
        vm.assertEq(rounds.earnedOf(task), uint256(899_999));
        c.score(ALL, 0, 900_000);
        c.play();
        vm.assertEq(c.points(0), 200_000);
        vm.assertEq(rounds.earnedOf(task), uint256(200_000 + c.points(1) + c.points(2) + c.points(3)));
    }

    function test_NodeInDebtIsDrawnOnlyAsVoterAndNewcomerCanPropose() public {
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

    function test_OnlyDrawnNodesEarnPoints() public {
        c.start(12, 2, 3);
        c.play();
        for (uint256 i; i < 12; ++i) {
            vm.assertEq(c.points(i) > 0, c.seat(i).proposerRank + c.seat(i).voterRank != 0);
        }
    }

    function test_NonVotingProposerIsWeightedByUnadjustedEffects() public {
        c.start(5, 2, 3);
        c.playTo(Phase.Committing);
        uint256 voters = first(5) & ~c.proposers();
        for (uint256 i; i < 5; ++i) {
            for (uint256 n; n < 3; ++n) {
                c.score(only(nth(voters, n)), i, int32(uint32(100 + 400 * n)));
            }
        }
        c.play();
        vm.assertEq(c.points(nth(c.proposers(), 0)), 300_000);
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
            vm.assertEq(rounds.pointsOf(task, groups[i]), 160_000 + 60_000 * int256(i));
        }
        for (uint256 group; group < 8; ++group) {
            vm.assertEq(rounds.pointsOf(task, uint64(group)), 0);
        }
    }
}
