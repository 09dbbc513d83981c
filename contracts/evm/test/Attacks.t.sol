// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";
import {MisbehavingToken} from "./helpers/MisbehavingToken.sol";

/// Regression tests for the audit's attacks, numbered as in README.md, and the attacks that remain possible.
contract AttacksTest is Funded {
    function test_01_CouncilCannotSignForNodeReplaceItsKeyOrSetTooShortPhase() public {
        Terms memory terms = c.terms();
        task = c.create(terms, 0);
        Approval memory approval = c.approval(0);
        terms.trainingSeconds = 1;
        vm.startPrank(COUNCIL);
        vm.expectRevert(abi.encodeWithSelector(Errors.InvalidTerms.selector, "trainingSeconds"));
        tasks.createTask(terms);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(0)));
        tasks.approve(approval, "");
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, node(0)));
        registry.rotate(Rotation(node(0), COUNCIL, 0, uint64(block.timestamp)), "");
        registry.dismiss(node(0));
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeKnown.selector, node(0)));
        registry.admit(node(0), COUNCIL, 1);
    }

    function test_01b_FineInAnotherTaskCannotTakeCollateralAwaitingWithdrawal() public {
        c.revoke(3);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotApproved.selector, node(3)));
        c.deposit(3);
        c.start(4, 4, 4);
        c.score(ALL, 3, BROKEN_SCORE);
        c.play();
        c.finishTask();
        vm.assertEq(treasury.withdraw(task, node(3)), COLLATERAL);
    }

    function test_02_ApprovalCannotBeReusedForOtherTermsAfterReorg() public {
        Terms memory terms = c.terms();
        uint256 fork = vm.snapshotState();
        c.create(terms, 0);
        Approval memory approval = c.approval(0);
        bytes memory signature = sign(1, c.digest(approval));
        vm.revertToState(fork);
        terms.trainingSeconds = 60;
        c.create(terms, 0);
        vm.expectPartialRevert(Errors.WrongTermsDigest.selector);
        tasks.approve(approval, signature);
        approval = c.approval(0);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(0)));
        tasks.approve(approval, signature);
    }

    function test_03_RivalSealOrDigestCannotBeCopied() public {
        task = c.start(5, 5, 5);
        c.playTo(Phase.Training);
        Opening memory stolen = c.opening(3);
        c.sendProposal(Proposal(node(0), task, 1, stolen.context, c.proposal(stolen).seal));
        c.step(~only(1));
        stolen.node = node(0);
        vm.expectPartialRevert(Errors.WrongSeal.selector);
        rounds.open(stolen);
        stolen.node = node(1);
        Proposal memory late = c.proposal(stolen);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongPhase.selector, Phase.Opening));
        c.sendProposal(late);
        c.playWith(Phase.Opening, ~only(0));
        assertStanding(3, Standing.Accepted, 400_000);
        assertFaults(first(2), 0, 0);
    }

    function test_04_EarlyApproversCannotStartBeforeNotBeforeOrBelowMinSeats() public {
        c.grow(8);
        Terms memory terms = c.terms();
        (terms.minSeats, terms.notBefore) = (6, uint64(block.timestamp) + 1 days);
        task = c.create(terms, first(4));
        vm.startPrank(node(0));
        vm.warp(terms.notBefore - 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.TooEarly.selector, terms.notBefore));
        rounds.requestRound(task);
        vm.warp(block.timestamp + 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSeats.selector, 4, 6));
        rounds.requestRound(task);
    }

    function test_04b_SingleGroupHasOneSeatAndCannotStartRound() public {
        for (uint256 i; i < 4; ++i) {
            c.admit(4 + i, 9);
        }
        c.create(c.terms(), ~first(4));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSeats.selector, 1, 2));
        c.request();
    }

    function test_05_SingleVoterCannotGetRivalsFined() public {
        for (uint256 i; i < 3; ++i) {
            c.score(only(3), i, BROKEN_SCORE);
        }
        c.play();
        assertFaults(0, 0, 0);
        assertStanding(0, Standing.Accepted, 100_000);
        vm.assertEq(c.points(3), 250_000);
    }

    function test_06_NodeWithoutCollateralGetsNoSeat() public {
        c.revoke(0);
        treasury.withdraw(task, node(0));
        c.sendApproval(c.approval(0));
        vm.assertEq(c.nextSeats(), first(4) & ~only(0));
        vm.assertEq(c.deposit(0), COLLATERAL);
    }

    function test_07_MinimalFunderReceivesNoShareOfFines() public {
        task = c.start(4, 4, 4);
        c.fund(OUTSIDER, 1);
        c.score(ALL, 0, BROKEN_SCORE);
        c.play();
        c.finishTask();
        vm.assertEq(held(0), 80 * TOKEN);
        vm.assertEq(treasury.refund(task, OUTSIDER), 1);
    }

    function test_08_LateFundingIsRejected() public {
        c.play();
        c.play();
        vm.expectRevert(abi.encodeWithSelector(ITreasury.FundingClosed.selector, task));
        c.fund(OUTSIDER, 1000 * TOKEN);
        c.finishTask();
        vm.assertEq(treasury.refund(task, FUNDER), 1000 * TOKEN);
    }

    function test_09_PausedTaskCanExpireAndRefundPool() public {
        vm.prank(COUNCIL);
        tasks.pause(task);
        vm.warp(block.timestamp + 31 days);
        tasks.expire(task);
        vm.warp(block.timestamp + APPEAL_SECONDS);
        vm.assertEq(treasury.refund(task, FUNDER), 3000 * TOKEN);
    }

    function test_10_HalfOfVotersCannotRejectAndRejectingGainsNothing() public {
        for (uint256 liars; liars < 2; ++liars) {
            c.playTo(Phase.Attesting);
            for (uint256 i; i < 2 + liars; ++i) {
                c.attest(i, AGGREGATE, -8e6);
            }
            c.play();
            assertPhase(liars == 0 ? Phase.Final : Phase.Rejected);
        }
        c.play();
        c.finishTask();
        vm.assertEq(treasury.claim(task, 1), 750 * TOKEN);
        vm.assertEq(treasury.claim(task, 4), 750 * TOKEN);
    }

    function test_11_SoleRevealerEarnsNoPoints() public {
        c.playWith(Phase.Revealing, only(0));
        assertPhase(Phase.Aborted);
        assertFaults(0, 0, 0);
        vm.assertEq(c.points(0), 0);
    }

    function test_12_RoundsCannotBeExhaustedWhileHubIsDown() public {
        vm.expectRevert(abi.encodeWithSelector(Errors.MayNotRequest.selector, OUTSIDER));
        vm.prank(OUTSIDER);
        rounds.requestRound(task);
        for (uint256 i; i < 4; ++i) {
            vm.prank(node(0));
            rounds.requestRound(task);
            while (c.isOpen()) c.step(only(0));
            assertFaults(0, 0, 0);
        }
        TaskStatus memory status = tasks.statusOf(task);
        vm.assertTrue(status.roundsPlayed == 0 && status.endedAt == 0 && status.isPaused);
    }

    function test_13_TransferFeeEnabledLaterDoesNotLockFunds() public {
        useTreasury("MisbehavingToken.sol:MisbehavingToken", COLLATERAL);
        c.playWith(Phase.Training, first(3));
        MisbehavingToken(address(token)).charge();
        c.finishTask();
        for (uint64 i; i < 4; ++i) {
            treasury.withdraw(task, node(i));
            if (i < 3) treasury.claim(task, i + 1);
        }
        treasury.refund(task, FUNDER);
        vm.assertEq(treasury.totalOwed(), 0);
    }

    function test_14_PointsAndFaultsAreRecordedWithoutTreasury() public {
        deploy(COUNCIL);
        c.start(4, 4, 4);
        c.playWith(Phase.Training, first(3));
        assertFaults(only(3), 0, 0);
        vm.assertEq(c.points(0), 250_000);
    }

    function test_15_GroupCannotChangeAndNodesCanExitBeforeNewcomerIsSeated() public {
        vm.warp(block.timestamp + 1);
        vm.prank(COUNCIL);
        registry.dismiss(node(3));
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeKnown.selector, node(3)));
        c.admit(3, 1);
        c.grow(5);
        c.join(4);
        vm.assertEq(c.nextSeats(), first(3));
        c.revoke(0);
        vm.assertEq(treasury.withdraw(task, node(0)), COLLATERAL);
    }

    function test_Remains_TwoOfFourVotersCanTakeRivalsPoints() public {
        c.score(first(2), 2, -8e6);
        c.score(first(2), 3, -8e6);
        c.play();
        vm.assertTrue(c.points(2) < c.points(0) && c.points(3) < c.points(0));
    }

    function test_Remains_TwoOfThreeVotersCanGetThirdFined() public {
        task = c.start(3, 4, 4);
        c.score(first(2), 2, BROKEN_SCORE);
        c.play();
        c.finishTask();
        vm.assertEq(held(2), 80 * TOKEN);
    }

    function test_Remains_OfThreeAVoterThatInventsAGainLetsPoisonIn() public {
        task = c.startWithDefaults(3);
        c.score(only(1), 0, 1);
        c.score(only(2), 0, -8e6);
        c.play();
        vm.assertEq(c.accepted(), first(3));
    }

    function test_Remains_NodesAdmittedBeforeTaskAreSeatedWithoutNoticePeriod() public {
        c.grow(6);
        vm.warp(block.timestamp + 1);
        task = c.start(4, 4, 4);
        for (uint256 i; i < 3; ++i) {
            vm.prank(COUNCIL);
            registry.dismiss(node(i));
        }
        c.join(4);
        c.join(5);
        c.score(ALL, 3, BROKEN_SCORE);
        c.play();
        c.finishTask();
        vm.assertEq(held(3), 80 * TOKEN);
    }

    function test_Remains_OneOfThreeVotersCanZeroRivalsEffectsAtTheCostOfItsShare() public {
        c.start(3, 4, 4);
        c.play();
        vm.assertEq(c.points(0), 333_333);
        c.start(3, 4, 4);
        c.score(only(0), 1, UNAVAILABLE_SCORE);
        c.score(only(0), 2, UNAVAILABLE_SCORE);
        c.play();
        assertStanding(1, Standing.Accepted, 0);
        vm.assertEq(c.points(0), 0);
        assertFaults(0, 0, 0);
    }
}
