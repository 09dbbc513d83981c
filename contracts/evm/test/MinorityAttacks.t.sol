// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

/// Attacks by a minority of the networks, with the default terms and a hub that relays everything. Each must fail.
contract MinorityAttacksTest is Base {
    int32 private constant POISON = -8e6;

    function setUp() public override {
        deploy(COUNCIL);
        c.useTreasury("TestToken.sol:TestToken", COLLATERAL);
    }

    function test_FourCaughtPoisonersOfTwentyCannotNameAModelOrFineRivals() public {
        task = c.startWithDefaults(20);
        _score(ALL, first(4), POISON);
        while (c.points(0) >= 0 || c.points(1) >= 0 || c.points(2) >= 0 || c.points(3) >= 0) {
            c.useSeed(bytes32(uint256(c.round()) + 1));
            c.play();
        }

        _score(first(4), ~first(12), BROKEN_SCORE);
        c.useSeed("any");
        c.playTo(Phase.Attesting);
        c.attestAll(first(4), "any file", 1);
        c.step(ALL);
        vm.assertEq(c.header().aggregateDigest, AGGREGATE);
        c.finishTask();
        for (uint256 i = 4; i < 20; ++i) {
            vm.assertEq(c.treasury().collateralOf(task, node(i)), COLLATERAL);
        }
    }

    function test_OfThreeALazyVoterLetsNoPoisonInAndTheObjectorEarnsAsMuch() public {
        task = c.startWithDefaults(3);
        _score(ALL, ALL, 0);
        c.score(only(2), 0, POISON);
        c.play();
        vm.assertEq(c.accepted(), only(1) | only(2));
        vm.assertEq(c.points(1), 333_333);
        vm.assertEq(c.points(2), 333_333);
    }

    function test_OfThreeAnUnusualNetworkThatHelpsOneOtherIsAcceptedAndCannotStallTheTask() public {
        task = c.startWithDefaults(3);
        c.score(only(1), 0, -300_000);
        _score(only(0), ALL, -300_000);
        c.playTo(Phase.Attesting);
        c.attest(0, AGGREGATE, -300_000);
        vm.assertTrue(c.step(ALL) == Phase.Final);
        vm.assertEq(c.accepted(), first(3));
    }

    function test_OfTwoNeitherBecomesTheWholeModelOrOverrulesTheOther() public {
        task = c.startWithDefaults(2);
        c.playTo(Phase.Attesting);
        c.attest(1, AGGREGATE, -500_000);
        vm.assertTrue(c.step(ALL) == Phase.Rejected);

        c.score(only(0), 1, POISON);
        c.play();
        assertPhase(Phase.Rejected);
        vm.assertEq(rounds.parentOf(task), INITIAL_ADAPTER);
        vm.assertEq(c.points(0), 1_000_000);
        vm.assertEq(c.points(1), 500_000);
    }

    function test_RoundsWithoutImprovementEndTheTaskAndShareThePoolDespiteAMinority() public atEverySize {
        c.fund(FUNDER, 5000 * TOKEN);
        for (uint256 number; number < DEFAULT_EARLY_STOPPING_ROUNDS; ++number) {
            c.playTo(Phase.Attesting);
            c.attestAll(largestMinority(), AGGREGATE, 8e6);
            c.attestAll(ALL, AGGREGATE, 0);
            c.step(0);
        }
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskOver.selector, task));
        c.request();
        vm.warp(block.timestamp + APPEAL_SECONDS);
        vm.assertEq(c.treasury().refundableOf(task, FUNDER) / TOKEN, 0);
        vm.assertLt(0, c.treasury().claim(task, uint64(nth(c.proposers(), 0) + 1)));
    }

    function test_AMinorityThatPoisonsAndLiesDecidesNothingAndLosesPoints() public atEverySize {
        c.playTo(Phase.Training);
        (uint256 allies, uint256 proposers) = (largestMinority(), c.proposers());
        _score(~allies, allies, POISON);
        _score(allies, ~allies, BROKEN_SCORE);
        c.playTo(Phase.Attesting);
        c.attestAll(allies, AGGREGATE, POISON);
        vm.assertTrue(c.step(ALL) == Phase.Final);

        vm.assertEq(c.accepted(), proposers & ~allies);
        vm.assertEq(tasks.statusOf(task).stagnantRounds, uint256(0));
        assertFaults(0, 0, 0);
        int256 share = int256(ROUND_POINTS / c.header().proposers);
        for (uint256 i; i < c.size(); ++i) {
            vm.assertEq(c.points(i), proposers & only(i) == 0 ? int256(0) : allies & only(i) == 0 ? share : -share);
        }
    }

    function test_AMinorityCannotNameAModelEvenIfNobodyElseAttests() public atEverySize {
        c.playTo(Phase.Attesting);
        c.attestAll(first(c.size() / 2), "any file", 8e6);
        vm.assertTrue(c.step(0) == Phase.Aborted);
    }

    function test_ASilentMinorityCannotStallARound() public atEverySize {
        c.playTo(Phase.Training);
        uint256 allies = largestMinority();
        // Fifteen allies among 16 proposers abort the round. That is one draw in 35 million, so one of them only votes.
        if (c.size() == 32) allies ^= only(nth(allies, 0)) | only(nth(~c.proposers(), 0));
        while (c.isOpen()) c.step(~allies);
        assertPhase(Phase.Final);
    }

    function test_DebtAndFaultsChangeNoRole() public atEverySize {
        c.playTo(Phase.Training);
        uint256 allies = largestMinority();
        RoundView memory clean = c.lens().roundOf(task, 1);
        _score(ALL, allies, POISON);
        c.playWith(Phase.Revealing, ~allies);
        assertPhase(Phase.Final);

        c.playTo(Phase.Training);
        RoundView memory next = c.lens().roundOf(task, 2);
        vm.assertEq(next.proposers, clean.proposers);
        vm.assertEq(next.voters, clean.voters);
        vm.assertEq(next.voters.length, c.size());
    }

    function _score(uint256 voters, uint256 proposers, int32 value) private {
        for (uint256 i; i < c.size(); ++i) {
            if (proposers & only(i) != 0) c.score(voters, i, value);
        }
    }
}
