// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract VoidRoundTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Final);
    }

    function test_VoidingReversesOnlyThatRoundsPointsAndOnlyOnce() public {
        c.score(ALL, 0, BROKEN_SCORE);
        c.play();
        vm.expectEmit();
        emit IRounds.RoundVoided(task, 2);
        vm.prank(COUNCIL);
        rounds.voidRound(task, 2);
        vm.assertEq(c.points(0), 160_000);
        vm.assertEq(rounds.earnedOf(task), ROUND_POINTS);
        vm.assertEq(rounds.parentOf(task), AGGREGATE);
        assertFaults(0, 0, only(0));
        vm.expectRevert(Errors.AlreadyVoided.selector);
        vm.prank(COUNCIL);
        rounds.voidRound(task, 2);
    }

    function test_VoidingIsAllowedOnlyWithinAppealWindow() public {
        vm.warp(block.timestamp + APPEAL_SECONDS);
        vm.expectRevert(abi.encodeWithSelector(Errors.AppealOver.selector, block.timestamp));
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        vm.warp(block.timestamp - 1);
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        vm.assertEq(c.points(0), 0);
    }

    function test_RevertWhen_RoundIsNotFinal() public {
        c.request();
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongPhase.selector, Phase.Requested));
        vm.prank(COUNCIL);
        rounds.voidRound(task, 2);
    }

    function test_RevertWhen_CallerIsNotCouncil() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        rounds.voidRound(task, 1);
    }

    function test_VoidingDoesNotChangeDrawOfRequestedRound() public {
        task = c.start(4, 3, 4);
        c.playTo(Phase.Training);
        uint256 debtor = (c.idle() + 1) % 4;
        c.score(ALL, debtor, -8e6);
        c.play();
        c.request();
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        c.step(0);
        vm.assertEq(c.idle(), debtor);
    }
}
