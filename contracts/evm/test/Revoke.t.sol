// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract RevokeTest is Base {
    function test_RevokingNodeKeepsSeatInOpenRoundButNotInNext() public {
        c.request();
        bytes memory signature = sign(4, c.digest(Revocation(node(3), task, 1, uint64(block.timestamp))));
        vm.expectEmit();
        emit ITasks.Revoked(task, node(3), 1, uint64(block.timestamp), signature);
        c.revoke(3);
        c.playWith(Phase.Training, first(3));
        assertFaults(only(3), 0, 0);
        vm.assertEq(c.nextSeats(), first(3));
    }

    function test_DismissedNodeCanRevokeWhileTaskIsPaused() public {
        vm.prank(COUNCIL);
        registry.dismiss(node(0));
        vm.prank(COUNCIL);
        tasks.pause(task);
        c.revoke(0);
        vm.assertFalse(tasks.isApproved(task, node(0)));
    }

    function test_RevertWhen_NodeHasNotApprovedOrIsUnknown() public {
        c.revoke(0);
        vm.expectRevert(abi.encodeWithSelector(Errors.NotApproved.selector, node(0)));
        c.revoke(0);
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeUnknown.selector, node(4)));
        c.revoke(4);
    }

    function testFuzz_RevertWhen_SignatureIsInvalid(address sender, bytes calldata signature) public {
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(0)));
        vm.prank(sender);
        tasks.revoke(Revocation(node(0), task, 1, uint64(block.timestamp)), signature);
    }

    function test_RevertWhen_RevocationIsReplayedAfterNewApproval() public {
        Revocation memory message = Revocation(node(0), task, 1, uint64(block.timestamp));
        bytes memory signature = sign(1, c.digest(message));
        tasks.revoke(message, signature);
        c.join(0);
        vm.expectRevert(abi.encodeWithSelector(Nonces.InvalidAccountNonce.selector, node(0), 3));
        tasks.revoke(message, signature);
    }
}
