// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract VoidRoundTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Final);
    }

    function test_VoidingKeepsEarlierRoundsAndFaultsAndWorksOnlyOnce() public {
        c.score(ALL, 0, BROKEN_SCORE);
        c.play();
        vm.expectEmit();
        emit IRounds.RoundVoided(task, 2);
        vm.prank(COUNCIL);
        rounds.voidRound(task, 2);
        vm.assertEq(c.points(0), 250_000);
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

    function test_VoidingRestoresTheParentOfAnEndedTaskAndVoidsTheRoundsBuiltOnIt() public {
        _finalise("forged");
        _finalise("built on it");
        uint256 endedAt = tasks.statusOf(task).endedAt;
        vm.warp(endedAt + 1);
        for (uint32 number = 3; number >= 2; --number) {
            vm.expectEmit();
            emit IRounds.RoundVoided(task, number);
        }
        vm.startPrank(COUNCIL);
        rounds.voidRound(task, 2);
        vm.assertEq(rounds.parentOf(task), AGGREGATE);
        vm.assertEq(rounds.earnedOf(task), ROUND_POINTS);
        vm.assertEq(tasks.statusOf(task).endedAt, endedAt);

        vm.expectRevert(Errors.AlreadyVoided.selector);
        rounds.voidRound(task, 3);
        rounds.voidRound(task, 1);
        vm.assertEq(rounds.parentOf(task), INITIAL_ADAPTER);
        vm.assertEq(c.points(0), 0);
    }

    function test_VoidingAbortsTheOpenRoundWithoutFaultsAndTheNextStartsFromTheParent() public {
        c.playTo(Phase.Training);
        c.step(first(3));
        vm.expectEmit();
        emit IRounds.RoundClosed(task, 2, Phase.Aborted, INITIAL_ADAPTER, uint64(block.timestamp));
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        assertFaults(0, 0, 0);
        c.request();
        vm.assertEq(c.header().parentDigest, INITIAL_ADAPTER);
    }

    function test_VoidingEndsACancelledTaskThatWaitedForItsRound() public {
        c.request();
        vm.startPrank(COUNCIL);
        tasks.cancel(task);
        rounds.voidRound(task, 1);
        vm.assertEq(tasks.statusOf(task).endedAt, block.timestamp);
    }

    function _finalise(bytes32 aggregate) private {
        c.playTo(Phase.Attesting);
        c.attestAll(ALL, aggregate, 1);
        c.step(0);
        vm.assertEq(rounds.parentOf(task), aggregate);
    }
}
