// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract WithdrawTest is Funded {
    function testFuzz_AnyoneCanTriggerWithdrawalToNodeOnlyOnce(address sender) public {
        c.revoke(0);
        vm.expectEmit();
        emit ITreasury.Withdrawn(task, node(0), COLLATERAL);
        vm.prank(sender);
        treasury.withdraw(task, node(0));
        vm.assertEq(token.balanceOf(node(0)), COLLATERAL);
        vm.assertEq(treasury.totalOwed(), 3300 * TOKEN);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToWithdraw.selector, node(0)));
        treasury.withdraw(task, node(0));
    }

    function test_CollateralCannotBeWithdrawnBeforePendingFineIsBooked() public {
        c.request();
        vm.expectRevert(abi.encodeWithSelector(ITreasury.StillApproved.selector, node(3)));
        treasury.withdraw(task, node(3));
        c.revoke(3);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.StillSeated.selector, node(3)));
        treasury.withdraw(task, node(3));
        c.playWith(Phase.Training, first(3));
        vm.expectRevert(abi.encodeWithSelector(ITreasury.RoundsNotBooked.selector, task));
        treasury.withdraw(task, node(3));
        treasury.book(task);
        vm.assertEq(treasury.withdraw(task, node(3)), 99 * TOKEN);
    }

    function test_UnseatedNodeCanWithdrawDuringOpenRound() public {
        c.revoke(0);
        c.request();
        vm.assertEq(treasury.withdraw(task, node(0)), COLLATERAL);
    }

    function test_WithdrawalNeedsNoRevocationAfterTaskEnds() public {
        vm.prank(COUNCIL);
        tasks.cancel(task);
        vm.assertEq(treasury.withdraw(task, node(0)), COLLATERAL);
    }
}
