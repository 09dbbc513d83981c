// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Attacks by a hub that chooses which messages it relays, and by a minority of the nodes. Each must fail. The terms
/// are the defaults of the product: 4 proposers, 8 voters, and a tolerance of 0.05 nats.
contract HubAttacksTest is Base {
    int32 private constant POISON = -8e6;

    function setUp() public override {
        deploy(COUNCIL);
        c.useTolerance(50_000);
    }

    function test_SelectiveVoteRelayCannotGetPoisonedAdapterAccepted() public {
        task = c.start(8, 4, 8);
        c.playTo(Phase.Committing);
        uint256 poisoner = nth(c.proposers(), 0);
        uint256 pureVoters = first(8) & ~c.proposers();
        c.score(~(only(nth(pureVoters, 0)) | only(nth(pureVoters, 1))), poisoner, POISON);

        c.step(pureVoters | only(poisoner));
        vm.assertTrue(c.step(ALL) == Phase.Aborted);

        assertStanding(poisoner, Standing.Undecided, 0);
        vm.assertEq(rounds.parentOf(task), INITIAL_ADAPTER);
    }

    function test_HubCannotMakeOneAdapterTheWholeAggregate() public {
        task = c.start(20, 4, 8);
        c.playTo(Phase.Training);
        uint256 ally = nth(c.proposers(), 0);

        uint256 before = vm.snapshotState();
        vm.assertTrue(c.step(only(ally)) == Phase.Aborted);
        vm.revertToState(before);

        c.step(ALL);
        before = vm.snapshotState();
        vm.assertTrue(c.step(only(ally)) == Phase.Aborted);
        vm.revertToState(before);

        // The hub relays every message, and withholds the other adapters' files from the voters.
        for (uint256 n = 1; n < 4; ++n) {
            c.score(ALL, nth(c.proposers(), n), UNAVAILABLE_SCORE);
        }
        c.play();
        assertPhase(Phase.Aborted);
        vm.assertEq(c.points(ally), 0);
    }

    function test_DroppingAttestationsDoesNotTurnARejectionIntoFinal() public {
        task = c.start(8, 4, 8);
        c.playTo(Phase.Attesting);
        for (uint256 relayed = 3; relayed <= 8; ++relayed) {
            uint256 before = vm.snapshotState();
            for (uint256 i; i < relayed; ++i) {
                c.attest(i, AGGREGATE, i < 3 ? int32(1) : -500_000);
            }
            c.step(0);
            assertPhase(relayed == 8 ? Phase.Rejected : Phase.Aborted);
            vm.revertToState(before);
        }
    }

    function test_OneOfFourVotersCannotExcludeRivalsWhileAnotherIsOffline() public {
        task = c.start(4, 4, 8);
        _scoreRivalsOfNodeZero(UNAVAILABLE_SCORE, UNAVAILABLE_SCORE);
        c.request();
        while (c.isOpen()) c.step(first(3));
        assertPhase(Phase.Aborted);
        assertStanding(1, Standing.Undecided, 0);
    }

    function test_OneOfThreeVotersCannotExcludeRivals() public {
        task = c.start(3, 4, 8);
        _scoreRivalsOfNodeZero(UNAVAILABLE_SCORE, UNAVAILABLE_SCORE);
        c.play();
        assertPhase(Phase.Final);
        vm.assertEq(c.accepted(), first(3));
    }

    function test_ExpiredSeedAllowsNoRedrawUntilCouncilUnpauses() public {
        task = c.start(20, 4, 8);
        c.request();
        vm.roll(block.number + 258);
        rounds.advance(task);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskPaused.selector, task));
        c.request();

        vm.prank(COUNCIL);
        tasks.unpause(task);
        c.play();
        assertPhase(Phase.Final);
    }

    function test_DelayingDrawPastDeadlineGivesSameDraw() public {
        task = c.start(20, 4, 8);
        c.request();
        uint256 before = vm.snapshotState();
        c.step(0);
        bytes16 context = c.context();
        vm.revertToState(before);

        vm.warp(c.deadline() + 1);
        vm.assertTrue(c.step(0) == Phase.Training);
        vm.assertEq(c.context(), context);
    }

    function test_AcceptedProposalWithSlightlyNegativeEffectEarnsPointsAndProposesAgain() public {
        task = c.start(8, 4, 8);
        c.playTo(Phase.Committing);
        uint256 proposers = c.proposers();
        uint256 unlucky = nth(proposers, 0);
        for (uint256 i; i < 8; ++i) {
            c.score(ALL, i, i == unlucky ? int32(-1) : int32(0));
        }
        c.play();
        assertStanding(unlucky, Standing.Accepted, -1);
        vm.assertEq(c.points(unlucky), 149_997 + 50_000);

        c.playTo(Phase.Training);
        vm.assertEq(c.proposers(), proposers);
    }

    function test_APoisonerThatWithholdsItsVoteStillLosesPoints() public {
        task = c.start(4, 4, 8);
        c.score(ALL, 3, POISON);
        c.playWith(Phase.Revealing, first(3));
        assertStanding(3, Standing.Refused, POISON);
        vm.assertEq(c.points(3), -548_275);
    }

    function test_WithholdingAVoteDoesNotHideABrokenAdapter() public {
        task = c.start(4, 4, 8);
        c.score(ALL, 3, BROKEN_SCORE);
        c.playWith(Phase.Revealing, first(3));
        assertFaults(0, 0, only(3));
    }

    function test_OneOfThreeVotersScoringRivalsAsHarmfulEarnsLeastAndCausesNoDebt() public {
        task = c.start(3, 4, 8);
        uint256 before = vm.snapshotState();
        c.play();
        vm.assertEq(c.points(0), 120_000 + 133_333);
        vm.revertToState(before);

        _scoreRivalsOfNodeZero(POISON, POISON + 1);
        c.play();
        vm.assertEq(c.points(0), 120_000);
        vm.assertEq(c.points(1), 120_000 + 133_333);
        vm.assertEq(c.points(2), 120_000 + 133_333);
    }

    function test_AProposalWithoutAFileDoesNotTurnARejectionIntoAnAbort() public {
        task = c.start(8, 4, 8);
        c.playTo(Phase.Training);
        uint256 idler = nth(c.proposers(), 0);
        for (uint256 i; i < 8; ++i) {
            c.score(ALL, i, i == idler ? UNAVAILABLE_SCORE : int32(-60_000));
            c.score(only(idler), i, UNAVAILABLE_SCORE);
        }
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(tasks.statusOf(task).roundsPlayed, 1);
    }

    function test_TwoOfSevenJudgesCannotHaveAWithheldAdapterFined() public {
        task = c.start(8, 4, 8);
        c.playTo(Phase.Committing);
        uint256 victim = nth(c.proposers(), 0);
        uint256 pureVoters = first(8) & ~c.proposers();
        c.score(ALL, victim, UNAVAILABLE_SCORE);
        c.score(only(nth(pureVoters, 0)) | only(nth(pureVoters, 1)), victim, BROKEN_SCORE);
        c.play();
        assertStanding(victim, Standing.Unscored, 0);
        assertFaults(0, 0, 0);
    }

    function _scoreRivalsOfNodeZero(int32 ofNodeOne, int32 ofNodeTwo) private {
        c.score(only(0), 1, ofNodeOne);
        c.score(only(0), 2, ofNodeTwo);
    }
}
