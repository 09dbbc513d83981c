// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";
import {MisbehavingToken} from "./helpers/MisbehavingToken.sol";

/// Tests the treasury with non-standard ERC-20 tokens.
contract TokensTest is Funded {
    MisbehavingToken private odd;

    function setUp() public override {
        deploy(COUNCIL);
        useTreasury("MisbehavingToken.sol:MisbehavingToken", COLLATERAL);
        odd = MisbehavingToken(address(token));
    }

    function test_RevertWhen_IncomingTransferIsReducedByFee() public {
        odd.charge();
        vm.expectRevert(abi.encodeWithSelector(ITreasury.InexactTransfer.selector, 100, 99));
        vm.prank(address(c));
        treasury.fund(task, 100);
        c.grow(5);
        vm.expectRevert(abi.encodeWithSelector(ITreasury.InexactTransfer.selector, COLLATERAL, 99 * TOKEN));
        c.join(4);
    }

    function test_BlockedAccountDoesNotBlockOthersAndCanClaimLater() public {
        c.play();
        c.finishTask();
        odd.blockAccount(node(0));
        vm.expectRevert();
        treasury.claim(task, 1);
        treasury.claim(task, 2);
        treasury.withdraw(task, node(1));
        treasury.refund(task, FUNDER);
        odd.blockAccount(address(0));
        vm.assertEq(treasury.claim(task, 1), 250 * TOKEN);
    }

    function test_TokenWithoutReturnValueIsSupported() public {
        odd.omitReturnValue();
        c.grow(5);
        c.join(4);
        c.finishTask();
        treasury.withdraw(task, node(4));
        vm.assertEq(token.balanceOf(node(4)), COLLATERAL);
    }

    function test_TokenReturningFalseRevertsWithdrawalButDoesNotBlockRounds() public {
        odd.refuse();
        c.playWith(Phase.Training, first(3));
        assertPhase(Phase.Final);
        c.finishTask();
        vm.expectRevert();
        treasury.withdraw(task, node(0));
    }

    function test_ZeroCollateralNeedsNoTransfersAndYieldsZeroFines() public {
        useTreasury("MisbehavingToken.sol:MisbehavingToken", 0);
        c.playWith(Phase.Training, first(3));
        vm.expectEmit();
        emit ITreasury.Fined(task, 1, node(3), Fault.Silent, 0, uint64(block.timestamp) + APPEAL_SECONDS);
        treasury.book(task);
        vm.assertEq(c.nextSeats(), first(4));
    }

    function test_AHugeSupplyDoesNotOverflow() public {
        useTreasury("MisbehavingToken.sol:MisbehavingToken", type(uint96).max);
        c.fund(FUNDER, 3e76);
        c.playWith(Phase.Training, first(3));
        c.finishTask();
        vm.assertEq(treasury.claim(task, 1), 25e74 + 250 * TOKEN);
        vm.assertEq(treasury.refund(task, FUNDER), 225e74 + 2250 * TOKEN);
    }

    function test_DirectTransferToTreasuryDoesNotChangeRefund() public {
        vm.prank(address(c));
        token.transfer(address(treasury), TOKEN);
        c.finishTask();
        vm.assertEq(treasury.refund(task, FUNDER), 3000 * TOKEN);
    }

    function test_ReentrancyDuringTokenTransferIsBlocked() public {
        bytes4[6] memory calls = [
            ITreasury.fund.selector,
            ITreasury.deposit.selector,
            ITreasury.book.selector,
            ITreasury.withdraw.selector,
            ITreasury.claim.selector,
            ITreasury.refund.selector
        ];
        for (uint256 i; i < 6; ++i) {
            odd.arm(address(treasury), abi.encodeWithSelector(calls[i], task, 1));
            vm.prank(address(c));
            treasury.fund(task, 1);
            vm.assertEq(odd.reentryResult(), abi.encodeWithSignature("ReentrancyGuardReentrantCall()"));
        }
    }
}
