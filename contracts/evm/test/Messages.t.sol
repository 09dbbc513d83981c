// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Tests the checks that all five round messages share.
contract MessagesTest is Base {
    modifier inEveryPhase() {
        for (c.playTo(Phase.Training); c.isOpen(); c.step(ALL)) {
            _;
        }
    }

    function test_EachMessageIsAcceptedOnce() public inEveryPhase {
        bytes memory call = c.callOf(0);
        c.sendAs(OUTSIDER, call);
        vm.expectRevert(abi.encodeWithSelector(Errors.AlreadySent.selector, node(0)));
        c.sendAs(OUTSIDER, call);
    }

    function test_RevertWhen_MessageIsSentInWrongPhase() public inEveryPhase {
        Phase phase = c.phase();
        for (uint256 kind = 2; kind < 7; ++kind) {
            if (Phase(kind) == phase) continue;
            bytes memory call = c.callOf(0, Phase(kind), "");
            vm.expectRevert(abi.encodeWithSelector(Errors.WrongPhase.selector, phase));
            c.sendAs(signer(0), call);
        }
    }

    function test_RevertWhen_MessageIsSentAfterDeadline() public inEveryPhase {
        uint64 deadline = c.deadline();
        vm.warp(deadline + 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.DeadlinePassed.selector, deadline));
        c.sendMessages(only(0));
        vm.warp(deadline);
    }

    /// Alters the first and the last byte of each field: node, task, round, context and content.
    function test_RevertWhen_MessageFieldIsAltered() public inEveryPhase {
        bytes memory call = c.callOf(0);
        uint256 words = c.phase() == Phase.Revealing ? call.length / 32 : 6;
        for (uint256 i; i < 2 * words; ++i) {
            uint256 place = 4 + 32 * (i / 2) + 31 * (i % 2);
            call[place] ^= 0x03;
            (bool isTaken,) = address(rounds).call(call);
            vm.assertFalse(isTaken);
            call[place] ^= 0x03;
        }
    }

    function test_RevertWhen_ProposalPredatesReorgThatChangedSeed() public {
        bytes memory call = _fromAnotherFork(Phase.Training);
        c.useSeed("another");
        _refusedIn(Phase.Training, call);
    }

    function test_RevertWhen_CommitPredatesReorgThatChangedOpenings() public {
        bytes memory call = _fromAnotherFork(Phase.Committing);
        c.playTo(Phase.Opening);
        c.step(first(3));
        _refusedIn(Phase.Committing, call);
    }

    function test_RevertWhen_AttestationPredatesReorgThatChangedEffect() public {
        bytes memory call = _fromAnotherFork(Phase.Attesting);
        c.score(ALL, 0, 100_001);
        _refusedIn(Phase.Attesting, call);
    }

    function test_RevertWhen_MessageIsReplayedOnAnotherDeployment() public {
        c.playTo(Phase.Training);
        bytes memory call = c.callOf(0);
        setUp();
        _refusedIn(Phase.Training, call);
    }

    function test_RevertWhen_MessageIsReplayedOnAnotherChain() public {
        c.playTo(Phase.Training);
        bytes memory call = c.callOf(0);
        vm.chainId(5);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(0)));
        c.sendAs(HELPER, call);
    }

    function _fromAnotherFork(Phase phase) private returns (bytes memory call) {
        uint256 fork = vm.snapshotState();
        c.playTo(phase);
        call = c.callOf(0);
        vm.revertToState(fork);
    }

    function _refusedIn(Phase phase, bytes memory call) private {
        c.playTo(phase);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongContext.selector, c.context()));
        c.sendAs(HELPER, call);
    }
}
