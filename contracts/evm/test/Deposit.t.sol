// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract DepositTest is Funded {
    function test_DepositTopsUpExactlyToRequiredCollateral() public {
        c.playWith(Phase.Training, first(3));
        treasury.book(task);
        vm.expectEmit();
        emit ITreasury.Deposited(task, node(3), TOKEN);
        c.deposit(3);
        vm.assertEq(held(3), COLLATERAL);
        vm.assertEq(token.balanceOf(address(treasury)), 3401 * TOKEN);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToDeposit.selector, node(3)));
        c.deposit(3);
    }

    function test_RevertWhen_NodeHasNotApprovedOrTaskIsOver() public {
        vm.expectRevert(abi.encodeWithSelector(Errors.NotApproved.selector, node(4)));
        c.deposit(4);
        c.finishTask();
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        c.deposit(0);
    }

    function test_SeatRequiresHalfOfCollateral() public {
        Terms memory terms = c.terms();
        terms.rounds = 9;
        task = c.create(terms, ALL);
        c.score(ALL, 3, BROKEN_SCORE);
        for (uint256 i; i < 4; ++i) {
            if (i == 2) c.score(ALL, 3, 400_000);
            c.playWith(Phase.Revealing, i < 2 ? ALL : first(3));
            treasury.book(task);
        }
        vm.assertEq(held(3), 50 * TOKEN);
        vm.assertEq(c.nextSeats(), first(4));
        c.playWith(Phase.Training, first(3));
        treasury.book(task);
        vm.assertEq(c.nextSeats(), first(3));
        c.deposit(3);
        vm.assertEq(c.nextSeats(), first(4));
    }
}
