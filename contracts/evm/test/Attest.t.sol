// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract AttestTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Attesting);
    }

    function testFuzz_ScoreIsAcceptedOnlyWithinEightNats(int32 score) public {
        if (score < -8e6 || score > 8e6) {
            vm.expectRevert(abi.encodeWithSelector(Errors.ScoreOutOfRange.selector, score));
        } else {
            bytes memory signature = sign(1, c.digest(Attestation(node(0), task, 1, c.context(), AGGREGATE, score)));
            vm.expectEmit();
            emit IRounds.Attested(task, 1, node(0), AGGREGATE, score, signature);
        }
        c.attest(0, AGGREGATE, score);
    }

    function test_RevertWhen_ScoreIsSentinelOrDigestIsZeroOrNodeIsNotDrawn() public {
        vm.expectRevert(abi.encodeWithSelector(Errors.ScoreOutOfRange.selector, UNAVAILABLE_SCORE));
        c.attest(0, AGGREGATE, UNAVAILABLE_SCORE);
        vm.expectRevert(Errors.ZeroDigest.selector);
        c.attest(0, 0, 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotDrawn.selector, node(4)));
        c.attest(4, AGGREGATE, 1);
    }

    function testFuzz_FinalRequiresMajorityOfVotersOnOneDigest(uint8[4] memory choices, uint8 firstToSend) public {
        uint256[4] memory counts;
        uint256[4] memory attesters;
        for (uint256 n; n < 4; ++n) {
            uint256 i = (n + firstToSend) % 4;
            uint256 choice = choices[i] % 8 > 3 ? 1 : choices[i] % 8;
            ++counts[choice];
            attesters[choice] |= only(i);
            if (choice != 0) c.attest(i, bytes32(choice), 0);
        }
        c.step(0);
        bytes32 parent = INITIAL_ADAPTER;
        for (uint256 choice = 1; choice < 4; ++choice) {
            if (counts[choice] > 2) parent = bytes32(choice);
        }
        vm.assertEq(rounds.parentOf(task), parent);
        assertPhase(parent == INITIAL_ADAPTER ? Phase.Aborted : Phase.Final);
        assertFaults(parent == INITIAL_ADAPTER ? 0 : first(4) & ~attesters[uint256(parent)], 0, 0);
    }

    function test_SingleDissenterCannotChangeAggregateInAnyRankOrOrder() public {
        for (uint256 i; i < 8; ++i) {
            uint256 before = vm.snapshotState();
            if (i >= 4) c.sendMessages(~only(i % 4));
            c.attest(i % 4, "another", -8e6);
            c.step(ALL);
            vm.assertEq(rounds.parentOf(task), AGGREGATE);
            vm.revertToState(before);
        }
    }

    function test_OnlyScoresForMajorityDigestCount() public {
        c.attest(0, AGGREGATE, -1);
        c.attest(1, AGGREGATE, -1);
        c.attest(2, "another", 8e6);
        vm.assertTrue(c.step(ALL) == Phase.Aborted);
        vm.assertEq(rounds.parentOf(task), INITIAL_ADAPTER);
    }

    function test_FinalNeedsHalfOfVotersAndRejectionNeedsMajority() public {
        for (uint256 good; good <= 4; ++good) {
            for (uint256 bad; good + bad <= 4; ++bad) {
                uint256 before = vm.snapshotState();
                for (uint256 i; i < good + bad; ++i) {
                    c.attest(i, AGGREGATE, i < good ? int32(0) : -1);
                }
                c.step(0);
                if (good >= 2 && good + bad >= 3) assertPhase(Phase.Final);
                else assertPhase(bad >= 3 ? Phase.Rejected : Phase.Aborted);
                vm.revertToState(before);
            }
        }
    }

    function test_TieBetweenDigestsAbortsRound() public {
        c.attest(0, "another", 1);
        c.attest(1, "another", 1);
        vm.assertTrue(c.step(ALL) == Phase.Aborted);
    }

    function test_NonVotingProposersDoNotCountTowardsAttestationQuorum() public {
        task = c.start(10, 7, 3);
        c.play();
        vm.assertEq(rounds.parentOf(task), AGGREGATE);
    }
}
