// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract FundTest is Funded {
    function testFuzz_AnyoneCanFundPool(uint80 amount) public {
        vm.assume(amount != 0);
        vm.expectEmit();
        emit ITreasury.Funded(task, OUTSIDER, amount);
        c.fund(OUTSIDER, amount);
        vm.assertEq(treasury.fundedOf(task), 3000 * TOKEN + amount);
        vm.assertEq(treasury.totalOwed(), 3400 * TOKEN + amount);
        vm.assertEq(token.balanceOf(address(treasury)), treasury.totalOwed());
    }

    function test_RevertWhen_AmountIsZero() public {
        vm.expectRevert(ITreasury.ZeroAmount.selector);
        treasury.fund(task, 0);
    }

    function test_RevertWhen_FirstRoundWasAlreadyRequested() public {
        c.request();
        vm.expectRevert(abi.encodeWithSelector(ITreasury.FundingClosed.selector, task));
        c.fund(FUNDER, 1);
    }

    function test_RevertWhen_TaskIsOver() public {
        c.finishTask();
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        c.fund(FUNDER, 1);
    }
}
