// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract WaiveTest is Funded {
    function setUp() public override {
        super.setUp();
        c.playWith(Phase.Training, first(3));
        treasury.book(task);
    }

    function testFuzz_WaiveWithinAppealWindowRestoresCollateralOnlyOnce(uint256 laterSeconds) public {
        vm.warp(block.timestamp + bound(laterSeconds, 0, APPEAL_SECONDS - 1));
        vm.expectEmit();
        emit ITreasury.Waived(task, 1, node(3), TOKEN);
        vm.prank(COUNCIL);
        treasury.waive(task, 1, node(3));
        vm.assertEq(held(3), COLLATERAL);
        vm.assertEq(treasury.totalOwed(), 3400 * TOKEN);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToWaive.selector, node(3)));
        vm.prank(COUNCIL);
        treasury.waive(task, 1, node(3));
    }

    function test_RevertWhen_AppealWindowIsOver() public {
        vm.warp(block.timestamp + APPEAL_SECONDS);
        vm.expectRevert(abi.encodeWithSelector(Errors.AppealOver.selector, block.timestamp));
        vm.prank(COUNCIL);
        treasury.waive(task, 1, node(3));
    }

    function test_RevertWhen_CallerIsNotCouncil() public {
        vm.expectRevert(Errors.OnlyCouncil.selector);
        treasury.waive(task, 1, node(3));
    }

    function test_WaivedFineIsWithdrawableAfterNodeHasLeft() public {
        c.revoke(3);
        treasury.withdraw(task, node(3));
        vm.prank(COUNCIL);
        treasury.waive(task, 1, node(3));
        vm.assertEq(treasury.withdraw(task, node(3)), TOKEN);
    }

    function test_WaivedFineIsCreditedOnTopOfReplenishedCollateral() public {
        c.deposit(3);
        vm.prank(COUNCIL);
        treasury.waive(task, 1, node(3));
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToDeposit.selector, node(3)));
        c.deposit(3);
        vm.assertEq(held(3), 101 * TOKEN);
    }
}
