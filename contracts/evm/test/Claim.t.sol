// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract ClaimTest is Funded {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Final);
    }

    function testFuzz_AnyoneCanTriggerClaimToGroupOwnerOnlyOnce(address sender) public {
        c.finishTask();
        vm.expectEmit();
        emit ITreasury.Claimed(task, 1, node(0), 250 * TOKEN);
        vm.prank(sender);
        treasury.claim(task, 1);
        vm.assertEq(token.balanceOf(node(0)), 250 * TOKEN);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToClaim.selector, 1));
        treasury.claim(task, 1);
    }

    function test_NothingIsClaimableDuringAppealWindowOrAfterVoiding() public {
        vm.assertEq(treasury.claimableOf(task, 1), 0);
        vm.prank(COUNCIL);
        tasks.cancel(task);
        vm.warp(block.timestamp + APPEAL_SECONDS - 1);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToClaim.selector, 1));
        treasury.claim(task, 1);
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        vm.warp(block.timestamp + 1);
        vm.assertEq(treasury.claimableOf(task, 1), 0);
        vm.assertEq(treasury.refund(task, FUNDER), 3000 * TOKEN);
    }

    function test_GroupWithNegativePointsHasNothingToClaim() public {
        c.score(ALL, 0, -8e6);
        c.play();
        c.play();
        c.finishTask();
        vm.assertTrue(c.points(0) < 0);
        vm.assertEq(treasury.claimableOf(task, 1), 0);
    }
}
