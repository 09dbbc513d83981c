// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract AdmitTest is Base {
    function testFuzz_AdmitStoresNodeAndMakesItGroupOwner(address key, uint64 group) public {
        vm.assume(key != address(0) && group > 4);
        vm.warp(block.timestamp + 7);
        vm.expectEmit();
        emit IRegistry.NodeAdmitted(node(9), key, group, uint64(block.timestamp));
        vm.prank(COUNCIL);
        registry.admit(node(9), key, group);
        vm.assertEq(abi.encode(registry.nodeOf(node(9))), abi.encode(node(9), key, group, true, block.timestamp));
        vm.assertEq(registry.nodes()[4], node(9));
        vm.assertEq(registry.ownerOf(group), node(9));
    }

    function testFuzz_RevertWhen_CallerIsNotCouncil(address sender) public {
        vm.assume(sender != COUNCIL);
        vm.expectRevert(Errors.OnlyCouncil.selector);
        vm.prank(sender);
        registry.admit(node(9), OUTSIDER, 9);
    }

    function test_RevertWhen_NodeSignerOrGroupIsZero() public {
        vm.startPrank(COUNCIL);
        vm.expectRevert(Errors.ZeroAddress.selector);
        registry.admit(address(0), OUTSIDER, 9);
        vm.expectRevert(Errors.ZeroAddress.selector);
        registry.admit(node(9), address(0), 9);
        vm.expectRevert(Errors.ZeroGroup.selector);
        registry.admit(node(9), OUTSIDER, 0);
    }

    function test_RevertWhen_NodeIsAlreadyAdmitted() public {
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeKnown.selector, node(0)));
        c.admit(0, 1);
    }

    function test_GroupOwnerIsUnchangedByDismissalAndNewMember() public {
        vm.prank(COUNCIL);
        registry.dismiss(node(0));
        c.admit(4, 1);
        vm.assertEq(registry.ownerOf(1), node(0));
    }

    function test_ReadmissionRequiresCurrentSigningKey() public {
        vm.prank(COUNCIL);
        registry.dismiss(node(0));
        c.rotate(0, OUTSIDER);
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeKnown.selector, node(0)));
        c.admit(0, 1);
        vm.warp(block.timestamp + 7);
        vm.prank(COUNCIL);
        registry.admit(node(0), OUTSIDER, 1);
        vm.assertEq(registry.nodeOf(node(0)).admittedAt, block.timestamp);
        vm.assertEq(registry.nodes().length, 4);
    }
}
