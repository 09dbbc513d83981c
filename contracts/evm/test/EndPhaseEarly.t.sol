// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Four seats under the default terms, by which two must remain.
contract EndPhaseEarlyTest is Base {
    function setUp() public override {
        deploy(COUNCIL);
        task = c.startWithDefaults(4);
    }

    function test_RoundGoesOnWithoutFaultInEveryPhase() public {
        for (uint256 i; i < 5; ++i) {
            c.playTo(Phase(2 + i));
            c.sendMessages(first(3));
            if (_endEarly("") < Phase.Final) c.play();
            assertPhase(Phase.Final);
            assertFaults(0, 0, 0);
        }
    }

    function test_AbsentProposerEarnsNothingAndMustStillVote() public {
        c.playTo(Phase.Training);
        c.sendMessages(first(3));
        _endEarly("");
        c.playWith(Phase.Committing, first(3));
        assertFaults(only(3), 0, 0);
        vm.assertEq(c.points(3), 0);
        vm.assertEq(c.points(0), 250_000);
    }

    function test_EarlierFaultRemains() public {
        c.playTo(Phase.Training);
        c.step(first(3));
        c.playTo(Phase.Committing);
        c.sendMessages(first(3));
        _endEarly("");
        c.play();
        assertFaults(only(3), 0, 0);
    }

    function test_RevertsUnlessMinSeatsRemain() public {
        task = c.startWithDefaults(2);
        for (uint256 i; i < 5; ++i) {
            c.playTo(Phase(2 + i));
            c.sendMessages(first(1));
            _endEarly(abi.encodeWithSelector(Errors.NotEnoughSeats.selector, 1, 2));
        }
    }

    function test_TwoOfThreeFinishARoundWithoutAGain() public {
        task = c.startWithDefaults(3);
        c.score(only(0), 1, -1);
        c.score(only(1), 0, -1);
        _playWithoutThird(Phase.Attesting);
        c.sendMessages(first(2));
        _endEarly("");
        assertPhase(Phase.Final);
        vm.assertEq(c.points(0), 333_333);
        vm.assertEq(c.points(2), 0);
    }

    function test_TwoOfThreeWhoDisagreeRejectTheRound() public {
        task = c.startWithDefaults(3);
        _playWithoutThird(Phase.Attesting);
        c.attest(0, bytes32(uint256(1)), 1);
        c.attest(1, bytes32(uint256(1)), -1);
        _endEarly("");
        assertPhase(Phase.Rejected);
        vm.assertEq(c.points(1), 333_333);
    }

    function test_HubCannotRejectARoundOfFiveByDroppingAttestations() public {
        task = c.startWithDefaults(5);
        c.playTo(Phase.Attesting);
        c.attest(0, AGGREGATE, -1);
        c.attestAll(only(1) | only(2), AGGREGATE, 1);
        _endEarly(abi.encodeWithSelector(Errors.WouldAbort.selector));
        vm.assertTrue(c.step(only(3) | only(4)) == Phase.Final);
    }

    function test_ARefusalAmongTwoOfThreeRejectsTheRoundAsAmongTwo() public {
        task = c.startWithDefaults(3);
        c.score(only(0), 1, -8e6);
        _playWithoutThird(Phase.Revealing);
        vm.assertTrue(c.step(first(2)) == Phase.Rejected);
        assertStanding(1, Standing.Refused, 0);
    }

    function test_NeedsAnAnnouncementAndItsGracePeriod() public {
        c.playTo(Phase.Committing);
        c.sendMessages(first(3));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotAnnounced.selector));
        _endCommitting();

        uint64 earliestEnd = _announce();
        vm.warp(earliestEnd - 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.TooEarly.selector, earliestEnd));
        _endCommitting();
        vm.expectRevert(abi.encodeWithSelector(Errors.AlreadyAnnounced.selector));
        vm.prank(HELPER);
        rounds.announceEarlyEnd(task, 1, Phase.Committing);

        vm.warp(earliestEnd);
        _endCommitting();
        vm.assertEq(rounds.earliestEndOf(task), 0);
    }

    function test_NodeKeepsItsDeadlineAndItsPay() public {
        c.playTo(Phase.Committing);
        c.sendMessages(first(3));
        _announce();
        vm.prank(signer(3));
        rounds.keepDeadline(task, 1, Phase.Committing, node(3));

        uint64 deadline = c.deadline();
        vm.warp(deadline);
        vm.expectRevert(abi.encodeWithSelector(Errors.TooEarly.selector, deadline + 1));
        _endCommitting();
        c.sendMessages(only(3));
        c.play();
        vm.assertEq(c.points(3), 250_000);
    }

    function test_OnlyAnAwaitedNodeKeepsADeadline() public {
        c.playTo(Phase.Committing);
        c.sendMessages(first(3));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotAnnounced.selector));
        vm.prank(node(3));
        rounds.keepDeadline(task, 1, Phase.Committing, node(3));

        _announce();
        vm.expectRevert(abi.encodeWithSelector(Errors.OnlyNode.selector, node(3)));
        vm.prank(node(0));
        rounds.keepDeadline(task, 1, Phase.Committing, node(3));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotAwaited.selector, node(0)));
        vm.prank(node(0));
        rounds.keepDeadline(task, 1, Phase.Committing, node(0));
    }

    function test_RevertsWithoutQuorum() public {
        task = c.startWithDefaults(8);
        for (uint256 i; i < 5; ++i) {
            c.playTo(Phase(2 + i));
            c.sendMessages(first(4));
            _endEarly(abi.encodeWithSelector(Errors.WouldAbort.selector));
        }
    }

    function test_WithholdingADecidingVoteIsNeverExcused() public {
        c.score(only(0), 1, -8e6);
        c.playTo(Phase.Revealing);
        c.sendMessages(first(3));
        _endEarly(abi.encodeWithSelector(Errors.WouldAbort.selector));
        c.step(0);
        assertFaults(0, only(3), 0);
    }

    function test_RevertsAfterTheDeadline() public {
        c.playTo(Phase.Training);
        c.sendMessages(first(3));
        vm.warp(c.deadline() + 1);
        _endEarly(abi.encodeWithSelector(Errors.DeadlinePassed.selector, c.deadline()));
    }

    function test_RevertsInAnotherPhase() public {
        c.request();
        _endEarly(abi.encodeWithSelector(Errors.WrongPhase.selector, Phase.Requested));

        c.playTo(Phase.Committing);
        c.sendMessages(first(3));
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongPhase.selector, Phase.Committing));
        vm.prank(HELPER);
        rounds.endPhaseEarly(task, 1, Phase.Training);

        c.play();
        _endEarly(abi.encodeWithSelector(Errors.WrongPhase.selector, Phase.Final));
    }

    function test_NodeCannotExcludeASlowerRival() public {
        c.playTo(Phase.Training);
        c.sendMessages(first(3));
        vm.expectRevert(abi.encodeWithSelector(Errors.OnlyHelper.selector));
        vm.prank(node(0));
        rounds.endPhaseEarly(task, 1, Phase.Training);
    }

    function _playWithoutThird(Phase target) private {
        c.playTo(Phase.Training);
        while (c.phase() != target) {
            c.sendMessages(first(2));
            if (rounds.isDue(task)) c.step(0);
            else _endEarly("");
        }
    }

    function _announce() private returns (uint64 earliestEnd) {
        (uint32 number, Phase phase) = (c.round(), c.phase());
        vm.prank(HELPER);
        rounds.announceEarlyEnd(task, number, phase);
        return rounds.earliestEndOf(task);
    }

    function _endCommitting() private {
        vm.prank(HELPER);
        rounds.endPhaseEarly(task, 1, Phase.Committing);
    }

    /// Ends the current phase as the helper, after due notice. The call must revert with `reason`, unless that is empty.
    function _endEarly(bytes memory reason) private returns (Phase) {
        (uint32 number, Phase phase) = (c.round(), c.phase());
        if (phase != Phase.Requested && block.timestamp <= c.deadline()) vm.warp(_announce());
        if (reason.length != 0) vm.expectRevert(reason);
        vm.prank(HELPER);
        return rounds.endPhaseEarly(task, number, phase);
    }
}
