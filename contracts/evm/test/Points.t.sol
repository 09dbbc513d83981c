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

    function test_RejectedRoundPaysAsAFinalOneDoes() public {
        c.playTo(Phase.Attesting);
        c.attestAll(first(3), AGGREGATE, -1);
        vm.assertTrue(c.step(ALL) == Phase.Rejected);
        vm.assertEq(c.points(0), 250_000);
        vm.assertEq(c.points(3), 250_000);
    }

    function test_OneOfThreeCannotTakeItsRivalsPay() public {
        task = c.startWithDefaults(3);
        c.score(only(0), 1, -8e6);
        c.score(only(0), 2, -8e6);
        c.score(only(1), 2, -30_000);
        c.score(only(2), 1, -30_000);
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(c.points(1), c.points(0));
    }

    function test_VoidingTakesBackARejectedRoundsPoints() public {
        c.playTo(Phase.Attesting);
        c.attestAll(ALL, AGGREGATE, -1);
        c.step(0);
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        vm.assertEq(rounds.earnedOf(task), uint256(0));
    }

    function test_SkippingAnyDutyCostsTheShare() public {
        for (uint256 i; i < 5; ++i) {
            c.start(4, 4, 4);
            c.playWith(Phase(2 + i), first(3));
            vm.assertEq(c.points(3), 0);
        }
        c.playTo(Phase.Attesting);
        c.attest(3, "another aggregate", 1);
        c.play();
        vm.assertEq(c.points(3), 0);
    }

    function test_OnlyABallotWithoutAnyScoreCostsTheShare() public {
        for (uint256 i; i < 3; ++i) {
            c.start(4, 4, 4);
            for (uint256 j; j <= i; ++j) {
                c.score(only(3), j, UNAVAILABLE_SCORE);
            }
            c.play();
            vm.assertEq(c.points(3), i < 2 ? int256(250_000) : int256(0));
            vm.assertEq(c.points(0), 250_000);
        }
    }

    function test_UnavailableCostsNothingIfNoJudgedProposalWasDecided() public {
        c.start(2, 2, 3);
        c.score(ALL, 0, -1);
        c.score(ALL, 1, UNAVAILABLE_SCORE);
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(c.points(0), 0);
    }

    function test_SkippingCostsAShareAlsoIfTheProposalEarnedNone() public {
        c.score(ALL, 3, -1);
        c.playWith(Phase.Attesting, first(3));
        vm.assertEq(c.points(3), -500_000);
    }

    function test_VoterWithoutAProposalLosesAShareBySkipping() public {
        c.start(5, 2, 3);
        c.playTo(Phase.Committing);
        uint256 voter = nth(first(5) & ~c.proposers(), 0);
        c.playWith(Phase.Attesting, ~only(voter));
        vm.assertEq(c.points(voter), -500_000);
    }

    function test_SharesFollowTheCouncilsWeights() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        registry.setPayWeight(1, 500);
        vm.prank(COUNCIL);
        registry.setPayWeight(1, 500);
        c.play();
        vm.assertEq(c.points(0), 625_000);
        vm.assertEq(c.points(1), 125_000);
    }

    function test_CouncilWithholdsAndReleasesPointsUntilTheAppealPeriodEnds() public {
        c.play();
        vm.prank(COUNCIL);
        rounds.withholdPoints(task, 1, true, "idle");
        c.play();
        c.play();
        vm.assertEq(c.points(0), 0);
        vm.assertEq(rounds.earnedOf(task), uint256(2_250_000));

        vm.prank(COUNCIL);
        rounds.withholdPoints(task, 1, false, "audited");
        vm.assertEq(c.points(0), 750_000);
        vm.assertEq(rounds.earnedOf(task), uint256(3_000_000));

        vm.warp(block.timestamp + APPEAL_SECONDS);
        vm.expectRevert(abi.encodeWithSelector(Errors.AppealOver.selector, block.timestamp));
        vm.prank(COUNCIL);
        rounds.withholdPoints(task, 1, true, "too late");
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
