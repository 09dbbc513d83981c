// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/ActionSigning.sol";

contract SetMemberTest is ActionSigning {
    function test_AddingOrRemovingMemberAlsoSetsThreshold() public {
        address[] memory founders = council.members();
        execute(draftMember(member(104), true, 4, 2));
        Action memory action = draftPause(3);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotEnoughSignatures.selector, 4));
        execute(action);
        action = draftMember(member(104), false, 3, 4);
        vm.expectEmit();
        emit ICouncil.CouncilChanged(founders, 3);
        execute(action);
        vm.assertTrue(founders[0] < founders[1] && founders[1] < founders[2]);
    }

    function test_RevertWhen_ActionIsSignedByRemovedMember() public {
        Action memory action = draftPause(2);
        execute(draftMember(action.signers[0], false, 2, 2));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotMember.selector, action.signers[0]));
        execute(action);
    }

    function test_ThresholdCanChangeWithoutChangingMembers() public {
        execute(draftMember(member(101), true, 3, 2));
        execute(draftMember(OUTSIDER, false, 1, 3));
        execute(draftPause(1));
        vm.assertEq(council.members().length, 3);
    }

    function testFuzz_ThresholdMustBeBetweenOneAndMemberCount(uint8 threshold) public {
        Action memory action = draftMember(member(101), false, threshold % 5, 2);
        if (threshold % 5 == 0 || threshold % 5 > 2) vm.expectRevert();
        execute(action);
    }

    function test_MembersAreLimitedToSixteenAndExcludeZeroAddress() public {
        vm.startPrank(address(council));
        vm.expectRevert(Errors.ZeroAddress.selector);
        council.setMember(address(0), true, 2);
        for (uint256 i; i < 13; ++i) {
            council.setMember(node(i), true, 2);
        }
        vm.assertEq(council.members().length, 16);
        vm.expectRevert(Errors.TooManyMembers.selector);
        council.setMember(OUTSIDER, true, 2);
    }

    function test_RevertWhen_CalledOutsideGovernanceAction() public {
        vm.prank(member(101));
        vm.expectRevert(Errors.OnlyCouncil.selector);
        council.setMember(OUTSIDER, true, 1);
    }
}
