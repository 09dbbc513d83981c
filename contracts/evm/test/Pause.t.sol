// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract PauseTest is Base {
    function test_PauseAbortsRoundInAnyPhaseWithoutFaults() public {
        c.score(ALL, 0, BROKEN_SCORE);
        for (uint256 phase = 1; phase < uint256(Phase.Final); ++phase) {
            c.playTo(Phase(phase));
            c.sendMessages(first(3));
            vm.expectEmit();
            emit ITasks.TaskPauseChanged(task, true);
            vm.prank(COUNCIL);
            tasks.pause(task);
            assertPhase(Phase.Aborted);
            assertFaults(0, 0, 0);
            vm.expectEmit();
            emit ITasks.TaskPauseChanged(task, false);
            vm.prank(COUNCIL);
            tasks.unpause(task);
        }
        vm.assertEq(tasks.statusOf(task).roundsPlayed, uint256(0));
        vm.assertEq(rounds.parentOf(task), INITIAL_ADAPTER);
    }

    function test_PauseKeepsClosedRoundAndBlocksRequestsUntilUnpaused() public {
        c.play();
        vm.prank(COUNCIL);
        tasks.pause(task);
        assertPhase(Phase.Final);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskPaused.selector, task));
        c.request();
        vm.prank(COUNCIL);
        tasks.unpause(task);
        c.request();
    }

    function test_RevertWhen_PausingPausedTaskOrUnpausingRunningTask() public {
        vm.startPrank(COUNCIL);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskNotPaused.selector, task));
        tasks.unpause(task);
        tasks.pause(task);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskPaused.selector, task));
        tasks.pause(task);
    }

    function test_RevertWhen_CallerIsNotCouncil() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        tasks.pause(task);
        vm.expectRevert(Errors.OnlyCouncil.selector);
        tasks.unpause(task);
    }

    function test_EveryFourthConsecutiveAbortPausesTask() public {
        for (uint256 i; i < 2; ++i) {
            _abort(3);
            vm.assertFalse(tasks.statusOf(task).isPaused);
            _abort(1);
            vm.prank(COUNCIL);
            tasks.unpause(task);
        }
    }

    function test_PlayedRoundResetsConsecutiveAbortCount() public {
        _abort(3);
        c.play();
        _abort(3);
        vm.assertFalse(tasks.statusOf(task).isPaused);
    }

    function _abort(uint256 times) private {
        for (uint256 i; i < times; ++i) {
            c.playWith(Phase.Training, 0);
        }
    }
}
