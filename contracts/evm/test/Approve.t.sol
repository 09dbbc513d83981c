// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract ApproveTest is Base {
    Approval private message;
    bytes private signature;

    function setUp() public override {
        super.setUp();
        c.grow(5);
        message = c.approval(4);
        signature = sign(5, c.digest(message));
    }

    function testFuzz_AnyoneCanRelayApprovalOnlyOnce(address sender) public {
        vm.assertFalse(tasks.isApproved(task, node(4)));
        vm.expectEmit();
        emit ITasks.Approved(task, node(4), "policy", 0, message.expiry, signature);
        vm.prank(sender);
        tasks.approve(message, signature);
        vm.assertTrue(tasks.isApproved(task, node(4)));
        vm.expectRevert(abi.encodeWithSelector(Nonces.InvalidAccountNonce.selector, node(4), 1));
        tasks.approve(message, signature);
    }

    function test_RepeatedApprovalDoesNotDuplicateNode() public {
        c.join(0);
        vm.assertEq(tasks.approvedOf(task).length, 4);
    }

    function testFuzz_RevertWhen_TermsDigestDoesNotMatch(bytes32 other) public {
        vm.assume(other != message.termsDigest);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongTermsDigest.selector, message.termsDigest));
        message.termsDigest = other;
        c.sendApproval(message);
    }

    function testFuzz_RevertWhen_PolicyDigestIsAlteredAfterSigning(bytes32 other) public {
        vm.assume(other != message.policyDigest);
        message.policyDigest = other;
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(4)));
        tasks.approve(message, signature);
    }

    function test_RevertWhen_ApprovalIsReplayedForAnotherTaskWithSameTerms() public {
        message.task = c.start(4, 4, 4);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(4)));
        tasks.approve(message, signature);
    }

    function test_RevertWhen_ApprovalIsReplayedOnAnotherChain() public {
        vm.chainId(5);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(4)));
        tasks.approve(message, signature);
    }

    function test_RevertWhen_ApprovalHasExpired() public {
        vm.warp(block.timestamp + 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.Expired.selector, message.expiry));
        tasks.approve(message, signature);
    }

    function test_RevertWhen_NodeIsNotAdmittedOrTaskIsUnknown() public {
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeUnknown.selector, node(5)));
        c.join(5);
        vm.prank(COUNCIL);
        registry.dismiss(node(4));
        vm.expectRevert(abi.encodeWithSelector(Errors.NotAdmitted.selector, node(4)));
        c.join(4);
        message.task = 2;
        vm.expectRevert(abi.encodeWithSelector(Errors.TaskUnknown.selector, 2));
        c.sendApproval(message);
    }

    function test_ApprovalsAreLimitedTo256Nodes() public {
        c.grow(257);
        c.create(c.terms(), ALL);
        vm.expectRevert(Errors.TooManyApproved.selector);
        c.join(256);
        c.revoke(0);
        c.join(256);
    }
}
