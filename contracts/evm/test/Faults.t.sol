// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract FaultsTest is Base {
    function test_MissingSealOpeningOrCommitmentIsSilentFault() public {
        for (uint256 i; i < 3; ++i) {
            c.playWith(Phase(2 + i), ~only(i));
            assertFaults(only(i), 0, 0);
        }
    }

    function test_MissingOrDissentingAttestationIsSilentFaultAlsoIfItAbortsTheRound() public {
        for (uint256 dissenters; dissenters < 2; ++dissenters) {
            c.playTo(Phase.Attesting);
            c.attestAll(first(dissenters), "another", 0);
            c.attestAll(only(1) | only(2), AGGREGATE, -1);
            vm.assertTrue(c.step(only(3)) == Phase.Aborted);
            assertFaults(only(0), 0, 0);
        }
    }

    function test_CommitmentWithoutRevealIsUnrevealedFault() public {
        c.playWith(Phase.Revealing, first(3));
        assertFaults(0, only(3), 0);
    }

    function test_NoFaultsWhenHalfOfNodesAreSilent() public {
        for (uint256 i; i < 5; ++i) {
            task = c.start(4, 4, 4);
            c.playWith(Phase(2 + i), first(2));
            assertFaults(0, 0, 0);
        }
    }

    function test_OnlyNodesThatSealedOrCommittedAreExpectedToReveal() public {
        c.playTo(Phase.Training);
        c.step(first(3));
        c.step(first(2));
        assertPhase(Phase.Aborted);
        assertFaults(only(2) | only(3), 0, 0);
        c.playTo(Phase.Committing);
        c.step(first(3));
        c.step(only(1) | only(2));
        assertPhase(Phase.Aborted);
        assertFaults(only(3), only(0), 0);
    }

    function test_FaultsAreAssessedPerPhase() public {
        c.playTo(Phase.Training);
        c.step(first(3));
        c.playWith(Phase.Opening, only(0));
        assertFaults(only(3), 0, 0);
        c.playTo(Phase.Committing);
        c.step(first(3));
        c.step(only(0));
        assertFaults(only(3), 0, 0);
    }

    function test_OnlyMostSevereFaultIsRecorded() public {
        c.playTo(Phase.Training);
        c.step(first(3));
        c.playWith(Phase.Revealing, first(3));
        assertFaults(0, only(3), 0);
    }

    function test_NoFaultForRoleNodeWasNotDrawnFor() public {
        c.start(7, 2, 3);
        c.play();
        assertFaults(0, 0, 0);
    }

    function test_NoFaultsAreReportedWhileRoundIsOpen() public {
        c.playTo(Phase.Training);
        c.step(first(3));
        assertFaults(0, 0, 0);
    }
}
