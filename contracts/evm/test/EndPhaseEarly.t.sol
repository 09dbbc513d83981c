// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Four seats under the default terms, of which three must remain.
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
        task = c.startWithDefaults(3);
        for (uint256 i; i < 5; ++i) {
            c.playTo(Phase(2 + i));
            c.sendMessages(first(2));
            _endEarly(abi.encodeWithSelector(Errors.NotEnoughSeats.selector, 2, 3));
        }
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

    /// Ends the current phase as the helper. The call must revert with `reason`, unless that is empty.
    function _endEarly(bytes memory reason) private returns (Phase) {
        (uint32 number, Phase phase) = (c.round(), c.phase());
        if (reason.length != 0) vm.expectRevert(reason);
        vm.prank(HELPER);
        return rounds.endPhaseEarly(task, number, phase);
    }
}
