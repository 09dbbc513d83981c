// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract EarlyStoppingTest is Base {
    function setUp() public override {
        deploy(COUNCIL);
        c.grow(4);
        _create(9, 2);
    }

    function test_OnlyStagnantRoundsInARowEndTheTask() public {
        vm.assertEq(_play(99), 1);
        vm.assertEq(_play(100), 0);
        vm.assertEq(_play(-1), 1);
        c.playWith(Phase.Training, 0);
        vm.assertEq(tasks.statusOf(task).endedAt, uint256(0));

        c.playTo(Phase.Attesting);
        c.attestAll(first(3), AGGREGATE, 99);
        vm.expectEmit();
        emit ITasks.TaskStoppedEarly(task);
        vm.expectEmit();
        emit ITasks.TaskEnded(task, uint64(block.timestamp));
        c.step(ALL);
    }

    function test_MissingAndDissentingAttestationsDoNotCountAsStagnant() public {
        for (uint256 dissenters; dissenters < 2; ++dissenters) {
            c.playTo(Phase.Attesting);
            c.attestAll(first(dissenters), "another", 0);
            c.attestAll(only(1) | only(2), AGGREGATE, 0);
            vm.assertTrue(c.step(only(3)) == Phase.Final);
            vm.assertEq(tasks.statusOf(task).stagnantRounds, uint256(0));
        }
    }

    function test_OneOfTwoCannotStopATaskByRejectingItsRounds() public {
        task = c.startWithDefaults(2);
        c.playTo(Phase.Attesting);
        c.attest(0, AGGREGATE, -1);
        c.attest(1, AGGREGATE, 1e6);
        vm.assertTrue(c.step(0) == Phase.Rejected);
        vm.assertEq(tasks.statusOf(task).stagnantRounds, uint256(0));

        c.score(only(0), 1, -8e6);
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(tasks.statusOf(task).stagnantRounds, uint256(0));
    }

    function test_ZeroRoundsNeverStopsEarly() public {
        _create(9, 0);
        _play(100);
        _play(0);
        vm.assertEq(_play(0), 2);
        vm.assertEq(tasks.statusOf(task).endedAt, uint256(0));
    }

    function test_VoidingResetsTheCount() public {
        _play(0);
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        vm.assertEq(_play(0), 1);
    }

    function _create(uint32 total, uint32 stagnant) private {
        Terms memory terms = c.terms();
        (terms.rounds, terms.earlyStoppingRounds, terms.minImprovementMicronats) = (total, stagnant, 100);
        task = c.create(terms, ALL);
    }

    function _play(int32 attested) private returns (uint256 stagnantRounds) {
        c.playTo(Phase.Attesting);
        c.attestAll(ALL, AGGREGATE, attested);
        c.step(0);
        return tasks.statusOf(task).stagnantRounds;
    }
}
