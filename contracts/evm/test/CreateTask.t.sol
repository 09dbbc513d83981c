// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract CreateTaskTest is Base {
    function test_CreateTaskStoresTermsAndEmitsEvent() public {
        Terms memory terms = c.terms();
        vm.expectEmit();
        emit ITasks.TaskCreated(2, terms.specDigest, terms, uint64(block.timestamp));
        vm.assertEq(c.create(terms, 0), uint256(2));
        vm.assertEq(abi.encode(tasks.termsOf(2)), abi.encode(terms));
        vm.assertEq(tasks.taskCount(), uint256(2));
    }

    function test_RevertWhen_CallerIsNotCouncil() public {
        Terms memory terms = c.terms();
        vm.expectRevert(Errors.OnlyCouncil.selector);
        tasks.createTask(terms);
    }

    function testFuzz_RevertWhen_TaskIdIsUnknown(uint64 other) public {
        vm.assume(other != task);
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskUnknown.selector, other));
        tasks.termsOf(other);
    }

    function test_EachTermIsValidatedAgainstItsLimits() public {
        _refused(0, 0, "specDigest");
        _refused(1, 0, "initialAdapterDigest");
        _checkLimits(2, 1, 1000, "rounds");
        _checkLimits(3, 2, 16, "proposers");
        _checkLimits(4, 3, 64, "voters");
        _checkLimits(5, 2, 256, "minSeats");
        _checkLimits(6, 0, 2_000_000, "toleranceMicronats");
        _checkLimits(7, 0, 1000, "earlyStoppingRounds");
        _checkLimits(8, 0, 2_000_000, "minImprovementMicronats");
        _checkLimits(9, 60, 7 days, "trainingSeconds");
        _checkLimits(10, 60, 7 days, "committingSeconds");
        _checkLimits(11, 60, 7 days, "revealingSeconds");
        _checkLimits(12, 60, 7 days, "attestingSeconds");
        _checkLimits(13, 60, 30 days, "appealSeconds");
        _checkLimits(14, 0, 30 days, "noticeSeconds");
        _checkLimits(15, 0, 30 days, "enrolmentSeconds");
        _checkLimits(16, 0, block.timestamp + 90 days, "notBefore");
        _refused(17, uint160(OUTSIDER), "gate");
    }

    function test_NoticePeriodMustCoverAppealWindowWithTreasury() public {
        c.useTreasury("TestToken.sol:TestToken", 0);
        _checkLimits(14, APPEAL_SECONDS, 30 days, "noticeSeconds");
    }

    function test_MaxPhaseDurationsAreNotTruncated() public {
        Terms memory terms = c.terms();
        (terms.trainingSeconds, terms.committingSeconds) = (7 days, 7 days);
        (terms.revealingSeconds, terms.attestingSeconds) = (7 days, 7 days);
        c.create(terms, ALL);
        for (c.request(); c.isOpen(); c.step(ALL)) {
            vm.assertEq(c.deadline(), block.timestamp + 7 days);
        }
    }

    function _checkLimits(uint256 field, uint256 min, uint256 max, string memory name) private {
        c.create(_with(field, min), 0);
        c.create(_with(field, max), 0);
        if (min != 0) _refused(field, min - 1, name);
        _refused(field, max + 1, name);
    }

    function _refused(uint256 field, uint256 value, string memory name) private {
        Terms memory terms = _with(field, value);
        vm.expectRevert(abi.encodeWithSelector(Errors.InvalidTerms.selector, name));
        c.create(terms, 0);
    }

    function _with(uint256 field, uint256 value) private view returns (Terms memory terms) {
        terms = c.terms();
        assembly { mstore(add(terms, mul(field, 32)), value) }
    }
}
