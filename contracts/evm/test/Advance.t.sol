// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract AdvanceTest is Base {
    function test_RevertWhen_NoRoundIsOpen() public {
        vm.assertFalse(rounds.isDue(task));
        vm.expectRevert(Errors.NoOpenRound.selector);
        rounds.advance(task);
        c.play();
        vm.assertFalse(rounds.isDue(task));
        vm.expectRevert(Errors.NoOpenRound.selector);
        rounds.advance(task);
    }

    function test_RevertWhen_SeedIsNotYetAvailable() public {
        c.request();
        vm.roll(block.number + 1);
        vm.expectRevert(Errors.NotDue.selector);
        rounds.advance(task);
    }

    function testFuzz_LostSeedAbortsRoundAndPausesTask(uint16 blocks) public {
        c.request();
        vm.roll(block.number + 258 + blocks);
        vm.expectEmit();
        emit IRounds.RoundClosed(task, 1, Phase.Aborted, INITIAL_ADAPTER, uint64(block.timestamp));
        vm.expectEmit();
        emit ITasks.TaskPauseChanged(task, true);
        rounds.advance(task);
        assertFaults(0, 0, 0);
    }

    function test_SeedPendingAfterDeadlineAbortsRoundAndPausesTask() public {
        c.request();
        vm.warp(c.deadline());
        vm.assertFalse(rounds.isDue(task));
        vm.warp(block.timestamp + 1);
        vm.assertTrue(rounds.advance(task) == Phase.Aborted);
        vm.assertTrue(tasks.statusOf(task).isPaused);
    }

    function test_LostSeedEndsCancelledTaskWithoutPausingIt() public {
        c.request();
        vm.prank(COUNCIL);
        tasks.cancel(task);
        vm.roll(block.number + 258);
        rounds.advance(task);
        TaskStatus memory status = tasks.statusOf(task);
        vm.assertTrue(status.endedAt != 0 && !status.isPaused);
    }

    function test_AvailableSeedIsUsedForDrawAfterDeadline() public {
        c.request();
        vm.warp(c.deadline() + 1);
        vm.assertTrue(c.step(0) == Phase.Training);
        vm.assertEq(c.deadline(), block.timestamp + 400);
    }

    function test_PhaseIsNotDueBeforeDeadlineUntilAllMessagesArrive() public {
        uint16[5] memory lengths = [400, 100, 300, 100, 200];
        c.playTo(Phase.Training);
        for (uint256 i; i < 5; ++i) {
            assertPhase(Phase(2 + i));
            vm.assertEq(c.deadline(), block.timestamp + lengths[i]);
            c.sendMessages(first(3));
            vm.warp(block.timestamp + lengths[i]);
            vm.expectRevert(Errors.NotDue.selector);
            rounds.advance(task);
            c.sendMessages(only(3));
            vm.assertTrue(rounds.isDue(task));
            c.step(0);
        }
        assertPhase(Phase.Final);
    }

    function test_OpeningAndRevealingWaitOnlyForNodesThatSealedOrCommitted() public {
        c.playTo(Phase.Training);
        for (uint256 i; i < 2; ++i) {
            c.step(first(3));
            c.sendMessages(ALL);
            vm.assertTrue(rounds.isDue(task));
            c.step(0);
        }
    }

    function test_TrainingAndOpeningRequireMajorityOfProposers() public {
        for (uint256 i; i < 2; ++i) {
            c.playTo(Phase(2 + i));
            vm.assertTrue(c.step(first(2)) == Phase.Aborted);
            c.playWith(Phase(2 + i), first(3));
            assertPhase(Phase.Final);
        }
    }

    function test_OpeningQuorumIsBasedOnDrawnProposersNotSeals() public {
        c.playTo(Phase.Training);
        c.step(first(3));
        vm.assertTrue(c.step(first(2)) == Phase.Aborted);
    }

    function test_VotingPhasesRequireMajorityOfVoters() public {
        for (uint256 i; i < 3; ++i) {
            c.playTo(Phase(4 + i));
            vm.assertTrue(c.step(first(2)) == Phase.Aborted);
            c.playWith(Phase(4 + i), first(3));
            assertPhase(Phase.Final);
        }
    }

    function test_ContextIsUnchangedOnEnteringOpeningAndRevealing() public {
        for (uint256 i; i < 2; ++i) {
            c.playTo(Phase(2 + 2 * i));
            bytes16 context = c.context();
            vm.expectEmit();
            emit IRounds.PhaseChanged(task, 1, Phase(3 + 2 * i), context, uint64(block.timestamp) + 100);
            c.step(ALL);
        }
    }

    function test_ClosingRoundEmitsEventsInOrderAndClearsDeadline() public {
        c.playTo(Phase.Training);
        c.makePhaseDue();
        bytes16 context = c.context();
        vm.expectEmit();
        emit IRounds.PhaseChanged(task, 1, Phase.Aborted, context, 0);
        vm.expectEmit();
        emit IRounds.Settled(task, 1, new address[](0), new int32[](0), new Fault[](0));
        vm.expectEmit();
        emit IRounds.RoundClosed(task, 1, Phase.Aborted, INITIAL_ADAPTER, uint64(block.timestamp));
        rounds.advance(task);
        vm.assertEq(c.deadline(), uint256(0));
    }

    function test_FinalAndRejectedRoundsCountAsPlayedAndOnlyFinalUpdatesParent() public {
        c.play();
        c.playWith(Phase.Attesting, 0);
        for (uint256 i; i < 4; ++i) {
            c.score(ALL, i, -300_000);
        }
        c.play();
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(c.header().parentDigest, AGGREGATE);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        c.request();
    }

    function test_ConcurrentTasksAdvanceIndependently() public {
        c.playTo(Phase.Revealing);
        uint64 other = c.start(4, 4, 4);
        c.play();
        c.selectTask(task);
        assertPhase(Phase.Revealing);
        vm.assertEq(c.points(0), 0);
        c.play();
        vm.assertEq(rounds.pointsOf(other, 1), 250_000);
    }
}
