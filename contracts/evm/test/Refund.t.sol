// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract RefundTest is Funded {
    function test_UnearnedPoolIsRefundedProRataOnlyOnce() public {
        c.fund(OUTSIDER, 1000 * TOKEN);
        c.fund(OUTSIDER, 500 * TOKEN);
        c.play();
        vm.assertEq(treasury.refundableOf(task, FUNDER), 0);
        c.finishTask();
        vm.expectEmit();
        emit ITreasury.Refunded(task, FUNDER, 2000 * TOKEN);
        treasury.refund(task, FUNDER);
        vm.assertEq(token.balanceOf(FUNDER), 2000 * TOKEN);
        vm.assertEq(treasury.refund(task, OUTSIDER), 1000 * TOKEN);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToRefund.selector, FUNDER));
        treasury.refund(task, FUNDER);
    }

    function testFuzz_ClaimsAndRefundsAddUpToPoolExceptRoundingDust(uint80 amount, int24 score) public {
        c.fund(OUTSIDER, uint256(amount) + 1);
        c.score(ALL, 0, score / 2);
        c.play();
        c.finishTask();
        uint256 paid = treasury.refundableOf(task, FUNDER) + treasury.refundableOf(task, OUTSIDER);
        for (uint64 group = 1; group <= 4; ++group) {
            paid += treasury.claimableOf(task, group);
        }
        vm.assertLe(treasury.fundedOf(task) - paid, 5);
        vm.assertLe(treasury.refundableOf(task, OUTSIDER), uint256(amount) + 1);
    }

    function test_RevertWhen_TaskWasNeverFunded() public {
        task = c.start(4, 4, 4);
        c.finishTask();
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToRefund.selector, FUNDER));
        treasury.refund(task, FUNDER);
    }
}
