// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract TallyTest is Base {
    function setUp() public override {
        deploy(COUNCIL);
        c.useTolerance(250_000);
        task = c.start(4, 4, 4);
    }

    function test_ProposalIsAcceptedDownToExactlyNegativeTolerance() public {
        c.score(ALL, 0, -250_000);
        c.score(ALL, 3, -250_001);
        c.play();
        assertStanding(0, Standing.Accepted, -250_000);
        assertStanding(3, Standing.Refused, -250_001);
        assertPhase(Phase.Final);
        assertFaults(0, 0, 0);
    }

    function test_EffectExcludesOwnScoreAndCountsUnavailableAsZero() public {
        c.score(only(0), 0, 8e6);
        c.score(only(1), 0, UNAVAILABLE_SCORE);
        c.score(only(2), 0, 5);
        c.play();
        assertStanding(0, Standing.Accepted, 5);
    }

    function test_UnavailableAdapterIsUnscoredWithoutFault() public {
        c.score(first(3), 0, UNAVAILABLE_SCORE);
        c.play();
        assertStanding(0, Standing.Unscored, 0);
        assertPhase(Phase.Final);
        assertFaults(0, 0, 0);
    }

    function test_AcceptanceNeedsHalfOfJudgesAndRefusalNeedsMajority() public {
        c.start(5, 5, 5);
        c.score(first(2), 3, -300_000);
        c.score(first(3), 4, -300_000);
        c.play();
        assertStanding(3, Standing.Accepted, 0);
        assertStanding(4, Standing.Refused, -300_000);
    }

    function test_BrokenStandingRequiresMajorityOfJudges() public {
        c.start(5, 5, 5);
        c.score(first(3), 3, BROKEN_SCORE);
        c.score(first(2), 4, BROKEN_SCORE);
        c.score(only(2), 4, -300_000);
        c.play();
        assertStanding(3, Standing.Broken, -8e6);
        assertStanding(4, Standing.Refused, -300_000);
        assertFaults(0, 0, only(3));
    }

    function test_ProposerWithholdingOwnVoteKeepsItsStandingAndForfeitsItsShare() public {
        c.playWith(Phase.Revealing, first(3));
        assertStanding(3, Standing.Accepted, 400_000);
        vm.assertEq(c.points(3), 0);
    }

    function test_RoundAbortsIfMissingVoteCouldDecideProposal() public {
        c.score(only(1), 0, -300_000);
        c.playTo(Phase.Revealing);
        vm.assertTrue(c.step(first(3)) == Phase.Aborted);
        assertStanding(0, Standing.Undecided, 0);
        assertStanding(1, Standing.Accepted, 200_000);
    }

    function test_MostProposalsRefusedRejectTheRoundEvenIfOneIsUndecided() public {
        c.score(only(1), 0, -300_000);
        c.score(ALL, 1, -300_000);
        c.score(ALL, 2, -300_000);
        c.score(ALL, 3, BROKEN_SCORE);
        c.playTo(Phase.Revealing);
        bytes16 context = c.context();
        vm.assertTrue(c.step(first(3)) == Phase.Rejected);
        assertStanding(0, Standing.Undecided, 0);
        vm.assertEq(c.context(), context);
        assertFaults(0, 0, only(3));
        vm.assertEq(c.points(3), -500_000);
    }

    /// The remaining proposals are Unscored.
    function test_TheOutcomeFollowsFromTheNumbersOfAcceptedAndRefusedProposals() public {
        c.playTo(Phase.Committing);
        for (uint256 accepted; accepted <= 4; ++accepted) {
            for (uint256 refused; accepted + refused <= 4; ++refused) {
                uint256 before = vm.snapshotState();
                for (uint256 i = accepted; i < 4; ++i) {
                    c.score(ALL, i, i < accepted + refused ? int32(-300_000) : UNAVAILABLE_SCORE);
                }
                c.step(ALL);
                c.step(ALL);
                if (accepted >= 2 && accepted + refused >= 3) assertPhase(Phase.Attesting);
                else assertPhase(refused >= 3 ? Phase.Rejected : Phase.Aborted);
                vm.revertToState(before);
            }
        }
    }

    function test_TwoNodeRoundAssignsStandingsWithoutEffectsOrFaults() public {
        task = c.start(2, 4, 4);
        c.score(ALL, 0, -250_000);
        c.score(ALL, 1, BROKEN_SCORE);
        c.play();
        assertStanding(0, Standing.Accepted, 0);
        assertStanding(1, Standing.Refused, 0);
        assertPhase(Phase.Rejected);
        assertFaults(0, 0, 0);
    }

    function test_SinglePoisonerCannotGetHonestProposalsRefused() public {
        c.score(ALL, 2, -3e6);
        c.score(only(2), 0, -8e6);
        c.score(only(2), 1, -8e6);
        c.play();
        assertStanding(0, Standing.Accepted, 100_000);
        assertStanding(2, Standing.Refused, -3e6);
        assertPhase(Phase.Final);
        vm.assertTrue(c.points(2) < 0);
    }
}
