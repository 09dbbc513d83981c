// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract TallyTest is Base {
    function test_TheToleranceIsTheLastThatIsAccepted() public {
        c.score(ALL, 0, -250_000);
        c.score(ALL, 3, -250_001);
        c.play();
        assertStanding(0, Standing.Accepted, -250_000);
        assertStanding(3, Standing.Refused, -250_001);
        assertPhase(Phase.Final);
        assertFaults(0, 0, 0);
    }

    function test_TheOwnScoreAndUnavailableAreLeftOut() public {
        c.score(only(0), 0, 8e6);
        c.score(only(1), 0, UNAVAILABLE_SCORE);
        c.score(only(2), 0, 5);
        c.play();
        assertStanding(0, Standing.Accepted, 5);
    }

    function test_WithheldBytesAreUnscoredAndNoFault() public {
        c.score(first(3), 0, UNAVAILABLE_SCORE);
        c.play();
        assertStanding(0, Standing.Unscored, 0);
        assertFaults(0, 0, 0);
    }

    function test_HalfOfTheJudgesAreTooFew() public {
        c.start(6, 2, 4);
        c.playTo(Phase.Committing);
        uint256 proposer = c.idle();
        for ((uint256 i, uint256 left) = (0, 2); left != 0; ++i) {
            c.score(only(i), proposer, UNAVAILABLE_SCORE);
            if (c.owes(i)) --left;
        }
        c.play();
        assertStanding(proposer, Standing.Unscored, 100_000 * int256(proposer + 1));
    }

    function test_BrokenNeedsTwoVotersAndNoNumber() public {
        c.score(ALL, 0, BROKEN_SCORE);
        c.score(only(1), 0, UNAVAILABLE_SCORE);
        c.score(first(3), 1, BROKEN_SCORE);
        c.score(ALL, 2, UNAVAILABLE_SCORE);
        c.score(only(0), 2, BROKEN_SCORE);
        c.play();
        assertStanding(0, Standing.Broken, -8e6);
        assertStanding(1, Standing.Refused, -8e6);
        assertStanding(2, Standing.Unscored, 0);
        assertFaults(0, 0, only(0));
    }

    function test_WhoDoesNotVoteForfeitsItsProposal() public {
        c.playWith(Phase.Revealing, first(3));
        assertStanding(3, Standing.Forfeited, 0);
        vm.assertEq(c.points(3), 0);
        vm.assertEq(c.points(2), 300_000 + 100_000);
    }

    function test_WithNothingAcceptedOneUnscoredAbortsAndNoneRejects() public {
        for (uint256 i; i < 3; ++i) {
            c.score(ALL, i, UNAVAILABLE_SCORE);
        }
        c.playWith(Phase.Revealing, first(3));
        assertPhase(Phase.Aborted);
        c.score(ALL, 3, BROKEN_SCORE);
        for (uint256 i; i < 3; ++i) {
            if (i != 1) c.play();
            assertPhase(Phase.Aborted);
            c.score(ALL, i, -300_000);
        }
        c.playTo(Phase.Revealing);
        bytes16 context = c.context();
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(c.context(), context);
        assertFaults(0, 0, only(3));
        vm.assertEq(c.points(3), 0);
    }

    function test_AllForfeitedAborts() public {
        c.playTo(Phase.Training);
        c.step(only(3));
        c.playWith(Phase.Revealing, first(3));
        assertStanding(3, Standing.Forfeited, 0);
        assertPhase(Phase.Aborted);
    }

    function test_TwoPartnersJudgeEachOtherWithoutPoints() public {
        task = c.start(2, 4, 4);
        c.score(ALL, 0, -250_000);
        c.score(ALL, 1, BROKEN_SCORE);
        c.play();
        assertStanding(0, Standing.Accepted, 0);
        assertStanding(1, Standing.Refused, 0);
        assertPhase(Phase.Final);
        vm.assertEq(rounds.resultsOf(task, 1).nodes.length, 0);
    }

    function test_APoisonerAndALateNodeDoNotSinkTheHonest() public {
        c.score(ALL, 2, -3e6);
        c.score(only(2), 0, -8e6);
        c.score(only(2), 1, -8e6);
        c.playWith(Phase.Committing, first(3));
        assertStanding(0, Standing.Accepted, 0);
        assertStanding(2, Standing.Refused, -3e6);
        assertPhase(Phase.Final);
        vm.assertTrue(c.points(2) < 0);
    }
}
