// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Rules} from "../src/libraries/Rules.sol";
import "./helpers/Base.sol";

contract LensTest is Base {
    function test_RoundOfIsEmptyForUnrequestedRound() public view {
        RoundView memory round = _round();
        vm.assertTrue(round.phase == Phase.None);
        vm.assertEq(round.seats.length + round.votes.length + round.results.length, 0);
    }

    function test_TaskOfReturnsTermsProgressAndStatus() public {
        vm.assertEq(c.lens().taskOf(task).parentDigest, INITIAL_ADAPTER);
        c.play();
        c.playWith(Phase.Training, 0);
        c.request();
        TaskView memory shown = c.lens().taskOf(task);
        vm.assertEq(abi.encode(shown.terms), abi.encode(c.terms()));
        vm.assertEq(abi.encode(shown.roundsRequested, shown.roundsClosed, shown.roundsPlayed), abi.encode(3, 2, 1));
        vm.assertEq(abi.encode(shown.createdAt, shown.parentDigest), abi.encode(1_800_000_000, AGGREGATE));
        vm.assertEq(shown.approved, c.lens().seatsOf(task));
        vm.assertFalse(shown.isPaused || shown.isCancelled || shown.endedAt != 0);
        vm.prank(COUNCIL);
        tasks.pause(task);
        vm.prank(COUNCIL);
        tasks.cancel(task);
        shown = c.lens().taskOf(task);
        vm.assertTrue(shown.isPaused && shown.isCancelled && shown.endedAt == block.timestamp);
    }

    function test_RoundOfReturnsDrawAndContextCommitsToIt() public {
        task = c.start(9, 3, 4);
        c.request();
        uint256 before = vm.snapshotState();
        c.step(0);
        RoundView memory round = _round();
        vm.revertToState(before);
        bytes32 seed = keccak256("seed");
        vm.expectEmit();
        emit IRounds.Drawn(task, 1, seed, round.proposers, round.voters);
        c.step(0);
        uint256[] memory shuffled = Rules.shuffle(seed, 9);
        for (uint256 i; i < 7; ++i) {
            vm.assertEq(i < 3 ? round.proposers[i] : round.voters[i - 3], node(shuffled[i]));
        }
        bytes memory facts =
            abi.encode(block.chainid, rounds, task, 1, INITIAL_ADAPTER, seed, round.proposers, round.voters);
        vm.assertEq(round.context, bytes16(keccak256(facts)));
        vm.assertEq(abi.encode(round.phase, round.seedBlock, round.seed), abi.encode(Phase.Training, 1001, seed));
        vm.assertEq(round.deadline, block.timestamp + 400);
        vm.assertEq(round.seats, tasks.approvedOf(task));
    }

    function test_RoundOfReturnsProposalsAndTallyAndContextsCommitToThem() public {
        (address[] memory nodes, bytes32[] memory adapters) = (new address[](3), new bytes32[](3));
        (Standing[] memory standings, int32[] memory effects) = (new Standing[](3), new int32[](3));
        c.playTo(Phase.Opening);
        for (uint256 i; i < 3; ++i) {
            (nodes[i], adapters[i]) = (node(i + 1), c.opening(i + 1).adapterDigest);
            (standings[i], effects[i]) = (Standing.Accepted, int32(uint32(100_000 * (i + 2))));
        }
        bytes16 context = bytes16(keccak256(abi.encode(c.context(), nodes, adapters)));
        c.step(~only(0));
        vm.assertEq(c.context(), context);
        vm.expectEmit();
        emit IRounds.Tallied(task, 1, nodes, standings, effects);
        c.playTo(Phase.Attesting);
        RoundView memory round = _round();
        vm.assertEq(round.context, bytes16(keccak256(abi.encode(context, standings, effects))));
        vm.assertEq(round.seals.length, 1);
        vm.assertEq(abi.encode(round.seals[0]), abi.encode(node(0), c.proposal(c.opening(0)).seal));
        for (uint256 i; i < 3; ++i) {
            vm.assertEq(abi.encode(round.proposals[i]), abi.encode(nodes[i], adapters[i], standings[i], effects[i]));
        }
    }

    function test_RoundOfReturnsVotesAttestationsAndResults() public {
        task = c.start(16, 16, 16);
        c.score(ALL, 7, -1);
        c.score(ALL, 15, BROKEN_SCORE);
        c.playTo(Phase.Committing);
        bytes32 commitment = c.commit(c.reveal(1)).commitment;
        c.step(~only(0));
        c.step(~only(1));
        c.attest(1, "another", -8e6);
        vm.assertEq(_round().aggregateDigest, 0);
        c.step(~only(0));
        (int256 pointsOfTheSilent, int256 points) = (c.points(0), c.points(15));
        vm.prank(COUNCIL);
        rounds.voidRound(task, 1);
        RoundView memory round = _round();
        _checkVoter(round, 0, VoteView(node(0), false, 0, false, new int32[](0)), 0, 0);
        _checkVoter(round, 1, VoteView(node(1), true, commitment, false, new int32[](0)), "another", -8e6);
        _checkVoter(round, 2, VoteView(node(2), true, 0, true, c.reveal(2).scores), AGGREGATE, 100_000);
        vm.assertEq(abi.encode(round.results[0]), abi.encode(node(0), pointsOfTheSilent, Fault.Silent));
        vm.assertEq(abi.encode(round.results[15]), abi.encode(node(15), points, Fault.Broken));
        vm.assertEq(abi.encode(round.parentDigest, round.aggregateDigest), abi.encode(INITIAL_ADAPTER, AGGREGATE));
        vm.assertTrue(round.isVoided && round.closedAt == block.timestamp);
    }

    function _checkVoter(RoundView memory round, uint256 i, VoteView memory vote, bytes32 digest, int32 score)
        private
        view
    {
        uint256 place = c.seat(i).voterRank - 1;
        vm.assertEq(abi.encode(round.votes[place]), abi.encode(vote));
        vm.assertEq(abi.encode(round.attestations[place]), abi.encode(node(i), digest != 0, digest, score));
    }

    function _round() private view returns (RoundView memory) {
        return c.lens().roundOf(task, 1);
    }
}
