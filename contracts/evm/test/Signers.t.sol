// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./helpers/Base.sol";
import {Behaviour} from "./helpers/ContractSigner.sol";

/// Tests who can sign for a node. `Lens` must agree with `Rounds`.
contract SignersTest is Base {
    function setUp() public override {
        super.setUp();
        c.playTo(Phase.Training);
    }

    function test_RevertWhen_SignerSendsUnsignedMessage() public {
        for (uint256 i; i < 3; ++i) {
            c.playTo(Phase(2 + 2 * i));
            bytes memory call = c.callOf(0, c.phase(), "");
            vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, signer(0)));
            c.sendAs(signer(0), call);
        }
    }

    function testFuzz_RevertWhen_MessageIsSignedByAnotherKey(uint128 key) public {
        _check(sign(uint256(key) + 2, c.digestOf(0)), false);
    }

    function testFuzz_ArbitraryBytesAreRejectedAsSignature(bytes memory signature) public {
        _check(signature, false);
        vm.assertFalse(c.lens().isSignedBy(address(0), 0, signature));
    }

    function test_RevertWhen_SignatureIsMalleated() public {
        uint256 curveOrder = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141;
        (uint8 v, bytes32 r, bytes32 s) = vm.sign(1, c.digestOf(0));
        _check(abi.encodePacked(r, curveOrder - uint256(s), 55 - v), false);
    }

    function test_EcdsaSignatureIsAcceptedForAccountWithDelegatedCode() public {
        vm.etch(signer(0), hex"fe");
        _check(sign(1, c.digestOf(0)), true);
    }

    function testFuzz_ContractSignerIsValidOnlyForDigestItAccepts(bytes memory signature) public {
        _useWallet("another", Behaviour.Honest);
        _check(signature, false);
        _useWallet(c.digestOf(0), Behaviour.Honest);
        _check(signature, true);
    }

    function test_SignatureIsLimitedTo1024Bytes() public {
        _useWallet(c.digestOf(0), Behaviour.Honest);
        _check(new bytes(1025), false);
        _check(new bytes(1024), true);
    }

    function test_RevertWhen_ContractSignerFailsOrReturnsNoMagicValue() public {
        Behaviour[4] memory behaviours = [Behaviour.Burn, Behaviour.Revert, Behaviour.Short, Behaviour.OtherWord];
        for (uint256 i; i < 4; ++i) {
            _useWallet(c.digestOf(0), behaviours[i]);
            _check("", false);
        }
    }

    function test_HugeContractSignerResponseStaysWithinGasCap() public {
        _useWallet(c.digestOf(0), Behaviour.Huge);
        _check("", true);
    }

    /// The precompile echoes its calldata, which begins with the ERC-1271 magic value if the digest begins with zeros.
    function test_IdentityPrecompileIsNotValidSigner() public view {
        vm.assertFalse(c.lens().isSignedBy(address(4), 0, ""));
    }

    function _useWallet(bytes32 accepted, Behaviour behaviour) private {
        c.rotate(0, vm.deployCode("ContractSigner.sol:ContractSigner", abi.encode(accepted, behaviour)));
    }

    function _check(bytes memory signature, bool isTaken) private {
        address key = registry.signerOf(node(0));
        vm.assertEq(c.lens().isSignedBy(key, c.digestOf(0), signature), isTaken);
        bytes memory call = c.callOf(0, Phase.Training, signature);
        if (!isTaken) vm.expectRevert(abi.encodeWithSelector(Errors.WrongSignature.selector, key));
        uint256 gas = gasleft();
        c.sendAs(HELPER, call);
        vm.assertLe(gas - gasleft(), 150_000);
    }
}
