// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract BookTest is Funded {
    function test_RoundsAreBookedInOrderWithFinePerFaultType() public {
        c.playWith(Phase.Training, ~only(0));
        c.playWith(Phase.Revealing, ~only(1));
        c.score(ALL, 2, BROKEN_SCORE);
        c.play();
        vm.warp(block.timestamp + 9 days);
        uint8[3] memory tokens = [1, 5, 20];
        for (uint32 i; i < 3; ++i) {
            vm.expectEmit();
            emit ITreasury.Fined(
                task, i + 1, node(i), Fault(i + 1), tokens[i] * TOKEN, uint64(block.timestamp) + APPEAL_SECONDS
            );
            vm.expectEmit();
            emit ITreasury.RoundBooked(task, i + 1);
            treasury.book(task);
            vm.assertEq(held(i), COLLATERAL - tokens[i] * TOKEN);
        }
        vm.assertEq(held(3), COLLATERAL);
        vm.assertEq(treasury.totalOwed(), 3374 * TOKEN);
    }

    function test_RevertWhen_NoClosedRoundIsLeftToBook() public {
        c.play();
        treasury.book(task);
        c.request();
        vm.expectRevert(abi.encodeWithSelector(ITreasury.NothingToBook.selector, task));
        treasury.book(task);
    }

    function test_FineIsCappedAtRemainingCollateral() public {
        Terms memory terms = c.terms();
        terms.rounds = 6;
        task = c.create(terms, ALL);
        c.score(ALL, 3, BROKEN_SCORE);
        for (uint256 i; i < 6; ++i) {
            c.playWith(Phase.Training, i == 0 ? first(3) : ALL);
        }
        c.finishTask();
        vm.assertEq(held(3), 0);
        vm.assertEq(token.balanceOf(address(treasury)) - treasury.totalOwed(), COLLATERAL);
    }
}
