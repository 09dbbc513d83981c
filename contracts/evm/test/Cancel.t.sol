// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract CancelTest is Base {
    function test_CancelEndsTaskImmediatelyWithoutOpenRound() public {
        vm.expectEmit();
        emit ITasks.TaskCancelled(task);
        vm.expectEmit();
        emit ITasks.TaskEnded(task, uint64(block.timestamp));
        vm.prank(COUNCIL);
        tasks.cancel(task);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        c.request();
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        vm.prank(COUNCIL);
        tasks.pause(task);
    }

    function test_CancelledTaskEndsAfterOpenRoundCompletes() public {
        c.request();
        vm.prank(COUNCIL);
        tasks.cancel(task);
        vm.assertEq(tasks.statusOf(task).endedAt, uint256(0));
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        vm.prank(COUNCIL);
        tasks.cancel(task);
        c.play();
        vm.assertEq(c.points(0), 250_000);
        vm.assertEq(tasks.statusOf(task).endedAt, block.timestamp);
    }

    function test_CancelledTaskEndsWhenOpenRoundAborts() public {
        c.request();
        vm.prank(COUNCIL);
        tasks.cancel(task);
        c.playWith(Phase.Training, 0);
        vm.assertEq(tasks.statusOf(task).endedAt, block.timestamp);
    }

    function test_CancelledTaskEndsWhenPaused() public {
        c.request();
        vm.prank(COUNCIL);
        tasks.cancel(task);
        vm.prank(COUNCIL);
        tasks.pause(task);
        vm.assertEq(tasks.statusOf(task).endedAt, block.timestamp);
    }

    function test_RevertWhen_CallerIsNotCouncil() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        tasks.cancel(task);
    }
}
