// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Attacks by a hub that chooses which messages it relays, and by a minority of the nodes. Each must fail. The terms
/// are the defaults of the product.
contract HubAttacksTest is Base {
    int32 private constant POISON = -8e6;

    function setUp() public override {
        deploy(COUNCIL);
    }

    function test_SelectiveVoteRelayCannotGetPoisonedAdapterAccepted() public atEverySize {
        c.playTo(Phase.Committing);
        uint256 poisoner = nth(c.proposers(), 0);
        uint256 allies = largestMinority();
        c.score(~allies, poisoner, POISON);

        // The allies' votes, and just enough others for a quorum.
        c.step(allies | first(nth(~allies, 2 - c.size() % 2)));
        c.step(ALL);

        vm.assertEq(c.accepted() & only(poisoner), 0);
        if (c.size() > 4) assertPhase(Phase.Aborted);
        vm.assertEq(rounds.parentOf(task), INITIAL_ADAPTER);
    }

    function test_HubCannotMakeOneAdapterTheWholeAggregate() public atEverySize {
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
        for (uint256 n = 1; n < c.header().proposers; ++n) {
            c.score(ALL, nth(c.proposers(), n), UNAVAILABLE_SCORE);
        }
        c.play();
        assertPhase(Phase.Aborted);
        vm.assertEq(c.points(ally), 0);
    }

    function test_DroppingAttestationsDoesNotTurnARejectionIntoFinal() public atEverySize {
        c.playTo(Phase.Attesting);
        uint256 last = c.size() - 1;
        c.attestAll(first(last / 2), AGGREGATE, 1);
        for (uint256 i = last / 2; i <= last; ++i) {
            c.attest(i, AGGREGATE, -500_000);
            uint256 before = vm.snapshotState();
            c.step(0);
            assertPhase(i == last || c.size() == 3 ? Phase.Rejected : Phase.Aborted);
            vm.revertToState(before);
        }
    }

    function test_OneOfFourVotersCannotExcludeRivalsWhileAnotherIsOffline() public {
        task = c.startWithDefaults(4);
        _scoreRivalsOfNodeZero(UNAVAILABLE_SCORE, UNAVAILABLE_SCORE);
        c.request();
        while (c.isOpen()) c.step(first(3));
        assertPhase(Phase.Aborted);
        assertStanding(1, Standing.Undecided, 0);
    }

    function test_OneOfThreeVotersCannotExcludeRivals() public {
        task = c.startWithDefaults(3);
        _scoreRivalsOfNodeZero(UNAVAILABLE_SCORE, UNAVAILABLE_SCORE);
        c.play();
        assertPhase(Phase.Final);
        vm.assertEq(c.accepted(), first(3));
    }

    function test_ExpiredSeedAllowsNoRedrawUntilCouncilUnpauses() public atEverySize {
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

    function test_DelayingDrawPastDeadlineGivesSameDraw() public atEverySize {
        c.request();
        uint256 before = vm.snapshotState();
        c.step(0);
        bytes16 context = c.context();
        vm.revertToState(before);

        vm.warp(c.deadline() + 1);
        vm.assertTrue(c.step(0) == Phase.Training);
        vm.assertEq(c.context(), context);
    }

    function test_AcceptedProposalWithSlightlyNegativeEffectEarnsPointsAndProposesAgain() public atEverySize {
        c.playTo(Phase.Committing);
        uint256 proposers = c.proposers();
        uint256 unlucky = nth(proposers, 0);
        for (uint256 i; i < c.size(); ++i) {
            c.score(ALL, i, i == unlucky ? int32(-1) : int32(0));
        }
        c.play();
        vm.assertEq(c.points(unlucky), int256(ROUND_POINTS / c.header().proposers));

        c.playTo(Phase.Training);
        vm.assertEq(c.proposers(), proposers);
    }

    function test_APoisonerThatWithholdsItsVoteStillLosesPoints() public {
        task = c.startWithDefaults(4);
        c.score(ALL, 3, POISON);
        c.playWith(Phase.Revealing, first(3));
        assertStanding(3, Standing.Refused, POISON);
        vm.assertEq(c.points(3), -500_000);
    }

    function test_WithholdingAVoteDoesNotHideABrokenAdapter() public {
        task = c.startWithDefaults(4);
        c.score(ALL, 3, BROKEN_SCORE);
        c.playWith(Phase.Revealing, first(3));
        assertFaults(0, 0, only(3));
    }

    function test_OneOfThreeVotersScoringRivalsAsHarmfulChangesNobodysPoints() public {
        task = c.startWithDefaults(3);
        uint256 before = vm.snapshotState();
        c.play();
        vm.assertEq(c.points(0), 333_333);
        vm.revertToState(before);

        _scoreRivalsOfNodeZero(POISON, POISON + 1);
        c.play();
        vm.assertEq(c.points(0), 333_333);
        vm.assertEq(c.points(1), 333_333);
        vm.assertEq(c.points(2), 333_333);
    }

    function test_AProposalWithoutAFileDoesNotTurnARejectionIntoAnAbort() public {
        task = c.startWithDefaults(8);
        c.playTo(Phase.Training);
        uint256 idler = nth(c.proposers(), 0);
        for (uint256 i; i < 8; ++i) {
            c.score(ALL, i, i == idler ? UNAVAILABLE_SCORE : POISON);
            c.score(only(idler), i, UNAVAILABLE_SCORE);
        }
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(tasks.statusOf(task).roundsPlayed, 1);
    }

    function test_TwoOfSevenJudgesCannotHaveAWithheldAdapterFined() public {
        task = c.startWithDefaults(8);
        c.playTo(Phase.Committing);
        uint256 victim = nth(c.proposers(), 0);
        c.score(ALL, victim, UNAVAILABLE_SCORE);
        c.score(only(1) | only(2), victim, BROKEN_SCORE);
        c.play();
        assertStanding(victim, Standing.Unscored, 0);
        assertFaults(0, 0, 0);
    }

    function _scoreRivalsOfNodeZero(int32 ofNodeOne, int32 ofNodeTwo) private {
        c.score(only(0), 1, ofNodeOne);
        c.score(only(0), 2, ofNodeTwo);
    }
}
