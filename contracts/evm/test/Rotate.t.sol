// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";

contract RotateTest is Base {
    uint256 private constant KEY = 1e9;
    Rotation private message;
    bytes private signature;

    function setUp() public override {
        super.setUp();
        message = Rotation(vm.addr(KEY), OUTSIDER, 0, uint64(block.timestamp));
        signature = sign(KEY, c.digest(message));
        vm.prank(COUNCIL);
        registry.admit(message.node, signer(9), 9);
    }

    function testFuzz_AnyoneCanRelayRotationOnlyOnce(address sender) public {
        vm.expectEmit();
        emit IRegistry.SignerRotated(message.node, OUTSIDER, 0, message.expiry, signature);
        vm.prank(sender);
        registry.rotate(message, signature);
        vm.assertEq(registry.signerOf(message.node), OUTSIDER);
        vm.expectRevert(abi.encodeWithSelector(Nonces.InvalidAccountNonce.selector, message.node, 1));
        registry.rotate(message, signature);
    }

    function test_RotationSentByNodeAccountStillRequiresSignatureAndNonce() public {
        vm.startPrank(message.node);
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, message.node));
        registry.rotate(message, "");
        registry.rotate(message, signature);
        vm.expectRevert(abi.encodeWithSelector(Nonces.InvalidAccountNonce.selector, message.node, 1));
        registry.rotate(message, signature);
    }

    function test_RevertWhen_RotationIsSignedBySigningKeyInsteadOfAccount() public {
        signature = sign(10, c.digest(message));
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, message.node));
        vm.prank(signer(9));
        registry.rotate(message, signature);
    }

    function testFuzz_RevertWhen_NewKeyIsAlteredAfterSigning(address key) public {
        vm.assume(key != OUTSIDER && key != address(0));
        message.signer = key;
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, message.node));
        registry.rotate(message, signature);
    }

    function test_RevertWhen_RotationHasExpired() public {
        vm.warp(block.timestamp + 1);
        vm.expectRevert(abi.encodeWithSelector(Errors.Expired.selector, message.expiry));
        registry.rotate(message, signature);
    }

    function test_RevertWhen_NewKeyIsZeroOrNodeIsUnknown() public {
        vm.expectRevert(Errors.ZeroAddress.selector);
        c.rotate(0, address(0));
        vm.expectRevert(abi.encodeWithSelector(Errors.NodeUnknown.selector, node(7)));
        c.rotate(7, OUTSIDER);
    }

    function test_OnlyNewKeyIsAcceptedAfterRotation() public {
        c.playTo(Phase.Training);
        c.rotate(0, vm.addr(77));
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, vm.addr(77)));
        c.sendMessages(only(0));
        vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, vm.addr(77)));
        c.join(0);
        c.sendAs(HELPER, c.callOf(0, Phase.Training, sign(77, c.digestOf(0))));
    }
}
