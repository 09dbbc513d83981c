// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";
import "./helpers/MisbehavingGate.sol";

contract RequestRoundTest is Base {
    function test_RequestFreezesSeatsAndBlocksSecondRequest() public {
        address[] memory seats = tasks.approvedOf(task);
        vm.expectEmit();
        emit IRounds.RoundRequested(task, 1, INITIAL_ADAPTER, 1001, uint64(block.timestamp) + 400, seats);
        c.request();
        c.revoke(1);
        vm.assertEq(rounds.seatsOf(task, 1), seats);
        vm.expectRevert(abi.encodeWithSelector(Errors.RoundOpen.selector, 1));
        c.request();
    }

    function testFuzz_EligibleNodeOrItsSignerCanRequest(uint8 i, bool byKey) public {
        vm.prank(byKey ? signer(i % 4) : node(i % 4));
        vm.assertEq(rounds.requestRound(task), uint256(1));
    }

    function test_EligibleNodeCanRequestWhileAnotherGroupMemberHoldsSeat() public {
        c.admit(4, 1);
        c.join(4);
        vm.assertFalse(c.nextSeats() & only(0) != 0);
        vm.prank(node(0));
        rounds.requestRound(task);
    }

    function test_RevertWhen_RequesterIsDismissedNode() public {
        vm.prank(COUNCIL);
        registry.dismiss(node(0));
        vm.expectRevert(abi.encodeWithSelector(Errors.MayNotRequest.selector, node(0)));
        vm.prank(node(0));
        rounds.requestRound(task);
    }

    function test_RequestRequiresMinSeats() public {
        c.revoke(0);
        c.revoke(1);
        c.revoke(2);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSeats.selector, 1, 2));
        c.request();
        c.join(0);
        c.request();
    }

    function test_SeatRotatesAmongGroupMembers() public {
        c.admit(4, 1);
        c.admit(5, 1);
        c.join(4);
        c.join(5);
        uint8[3] memory seatedNodes = [4, 5, 0];
        for (uint256 i; i < 3; ++i) {
            vm.assertEq(c.nextSeats(), first(4) & ~only(0) | only(seatedNodes[i]));
            c.play();
            vm.assertTrue(c.seat(seatedNodes[i]).hasRevealed);
        }
        vm.assertEq(rounds.pointsOf(task, 5), 0);
        vm.assertEq(c.points(0), 3 * 250_000);
    }

    function testFuzz_EveryGroupHasOneSeat(uint8[6] memory groups) public {
        uint256 seen;
        uint256 distinct;
        for (uint256 i; i < 6; ++i) {
            c.admit(4 + i, type(uint64).max - groups[i] % 4);
            c.join(4 + i);
            if (seen & only(groups[i] % 4) == 0) ++distinct;
            seen |= only(groups[i] % 4);
        }
        uint256 seats = c.nextSeats();
        for (uint256 i; i < 6; ++i) {
            if (seats & only(4 + i) != 0) seen ^= only(groups[i] % 4);
        }
        vm.assertEq(seen, 0);
        vm.assertEq(rounds.nextSeatsOf(task).length, 4 + distinct);
    }

    function test_NewlyAdmittedNodeIsSeatedOnlyAfterNoticePeriod() public {
        vm.warp(block.timestamp + 1);
        c.grow(5);
        c.join(4);
        vm.warp(block.timestamp + NOTICE_SECONDS - 1);
        vm.assertEq(c.nextSeats(), first(4));
        vm.warp(block.timestamp + 1);
        vm.assertEq(c.nextSeats(), first(5));
    }

    function test_GateGrantsSeatOnlyByReturningWellFormedTrue() public {
        vm.assertEq(_behindGate(1, 32, ALL, false), first(4));
        vm.assertEq(_behindGate(1, 10_000, ALL, false), first(4));
        vm.assertEq(_behindGate(0, 32, ALL, false), 0);
        vm.assertEq(_behindGate(2, 32, ALL, false), 0);
        vm.assertEq(_behindGate(1, 31, ALL, false), 0);
        vm.assertEq(_behindGate(1, 32, ALL, true), 0);
        vm.assertEq(_behindGate(1, 32, 0, false), 0);
    }

    function test_CallerCannotExcludeSeatsByLimitingGas() public {
        _behindGate(1, 32, 200, false);
        uint256 starved;
        for (uint256 gas = 30_000; !c.isOpen(); gas += 1000) {
            vm.prank(HELPER);
            (, bytes memory reason) = address(rounds).call{gas: gas}(abi.encodeCall(IRounds.requestRound, (task)));
            if (bytes4(reason) == Errors.InsufficientGateGas.selector) ++starved;
        }
        // Every gas limit too low for one of the four gate calls must have reverted.
        vm.assertLe(4 * 10, starved);
        vm.assertEq(rounds.seatsOf(task, 1).length, 4);
    }

    function _behindGate(uint256 word, uint256 size, uint256 gasToLeave, bool reverts) private returns (uint256) {
        Terms memory terms = c.terms();
        terms.gate = vm.deployCode("MisbehavingGate.sol:MisbehavingGate", abi.encode(word, size, gasToLeave, reverts));
        task = c.create(terms, ALL);
        return c.nextSeats();
    }

    function test_OnlyTheHelperStartsATaskDuringItsEnrolment() public {
        Terms memory terms = c.terms();
        terms.enrolmentSeconds = 100;
        uint64 early = c.create(terms, ALL);
        uint64 late = c.create(terms, ALL);
        uint64 enrolmentEnd = tasks.statusOf(early).createdAt + 100;

        vm.expectRevert(abi.encodeWithSelector(Errors.TooEarly.selector, enrolmentEnd));
        vm.prank(node(0));
        rounds.requestRound(early);
        vm.prank(HELPER);
        rounds.requestRound(early);

        vm.warp(enrolmentEnd);
        vm.prank(node(0));
        rounds.requestRound(late);
    }
}
