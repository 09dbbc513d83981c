// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {GroupConsent, OwnerChange, PayeeChange} from "../src/Messages.sol";
import "./helpers/Base.sol";

/// Consent, ownership and pay of groups. Group 4 belongs to an account with a real key, and has earned points.
contract GroupsTest is Funded {
    uint64 private constant GROUP = 4;
    uint256 private constant OWNER_KEY = 0xA11CE;
    address private constant PAYEE = address(0xFEE);
    address private constant THIEF = address(0x7E1F);

    /// The owner takes no seat: node 3 has earned the group's points.
    address private owner;
    uint256 private earned;

    function setUp() public override {
        deploy(COUNCIL);
        owner = vm.addr(OWNER_KEY);
        _admit(owner, owner);
        useTreasury("TestToken.sol:TestToken", COLLATERAL);
        c.play();
        earned = uint256(c.points(3)) * TOKEN / 1000;
        vm.assertTrue(earned > 0);
    }

    // --------------------------------------------------------------------------------------------------------- joining

    function test_CouncilCannotAddNodeToGroupWithoutOwnerConsent() public {
        c.revoke(3);
        _expectNoConsent(node(4), signer(4));
        _dismiss(node(3));
        _dismiss(owner);
        _expectNoConsent(node(4), signer(4));

        _admit(owner, owner);
        c.finishTask();
        vm.assertEq(treasury.claim(task, GROUP), earned);
    }

    function test_ConsentIsBoundToOneNodeAndSigningKey() public {
        _consent(node(4), signer(4));
        _expectNoConsent(node(5), signer(4));
        _expectNoConsent(node(4), COUNCIL);
        _admit(node(4), signer(4));
        vm.assertEq(registry.ownerOf(GROUP), owner);
        vm.assertEq(registry.payeeOf(GROUP), owner);
    }

    function test_RevertWhen_ConsentIsForAnotherGroup() public {
        _consent(node(4), signer(4));
        vm.expectRevert(abi.encodeWithSelector(Errors.NoConsent.selector, node(0)));
        vm.prank(COUNCIL);
        registry.admit(node(4), signer(4), 1);
    }

    function test_ReadmissionRequiresNewConsent() public {
        _dismiss(node(3));
        _expectNoConsent(node(3), signer(3));
        _consent(node(3), signer(3));
        _admit(node(3), signer(3));
    }

    function test_ConsentIsValidOnlyUntilExpiry() public {
        _consent(node(4), signer(4));
        _consent(node(5), signer(5));
        (, uint64 expiry) = registry.consentOf(GROUP, node(4));
        vm.warp(expiry);
        _admit(node(4), signer(4));
        vm.warp(expiry + 1);
        _expectNoConsent(node(5), signer(5));
    }

    function test_RevertWhen_ConsentIsFromFormerOwner() public {
        _consent(node(4), signer(4));
        _changeOwner(node(3));
        _expectNoConsent(node(4), signer(4));
    }

    // ------------------------------------------------------------------------------------------------------ signatures

    function test_GroupMessagesRequireOwnerAccountSignatureAndCannotBeReplayed() public {
        Rotation memory rotation = Rotation(owner, vm.addr(0xB0B), _nonce(), _expiry());
        registry.rotate(rotation, sign(OWNER_KEY, c.digest(rotation)));
        for (uint256 kind; kind < 3; ++kind) {
            _expectError(_call(kind, owner, GROUP, 0xB0B), Errors.WrongSignature.selector);
            _expectError(_call(kind, owner, 1, OWNER_KEY), Errors.NotOwner.selector);
            _expectError(_call(kind, node(3), GROUP, 4), Errors.NotOwner.selector);
            _expectError(_call(kind, address(0), 99, OWNER_KEY), Errors.NotOwner.selector);

            bytes memory call = _call(kind, owner, GROUP, OWNER_KEY);
            vm.warp(_expiry() + 1);
            _expectError(call, Errors.Expired.selector);

            call = _call(kind, owner, GROUP, OWNER_KEY);
            Address.functionCall(address(registry), call);
            _expectError(call, kind == 2 ? Errors.NotOwner.selector : Nonces.InvalidAccountNonce.selector);
        }
    }

    // ------------------------------------------------------------------------------------------------------------- pay

    function test_ClaimPaysPayeeNamedByOwner() public {
        _changePayee(PAYEE);
        c.finishTask();
        vm.expectEmit();
        emit ITreasury.Claimed(task, GROUP, PAYEE, earned);
        treasury.claim(task, GROUP);
        vm.assertEq(token.balanceOf(PAYEE), earned);
    }

    function test_PayIsHeldAfterOwnerDismissalUntilOwnerChanges() public {
        _dismiss(owner);
        c.finishTask();
        _expectHeld();

        _consent(node(4), signer(4));
        _admit(node(4), signer(4));
        _expectHeld();
        _changeOwner(node(4));
        treasury.claim(task, GROUP);
        vm.assertEq(token.balanceOf(node(4)), earned);
        vm.assertEq(token.balanceOf(owner), 0);
    }

    function test_StolenOwnerKeyCannotRedirectPayAfterOwnerDismissal() public {
        _changePayee(THIEF);
        _dismiss(owner);
        c.finishTask();
        _expectHeld();
        _changePayee(THIEF);
        _consent(THIEF, THIEF);
        _expectHeld();

        // Neither an outsider, nor a node of another group, nor a dismissed node can become the owner.
        address[3] memory others = [THIEF, node(0), owner];
        for (uint256 i; i < others.length; ++i) {
            _expectError(_ownerChange(owner, GROUP, others[i], OWNER_KEY), Errors.NotInGroup.selector);
        }

        _changeOwner(node(3));
        _expectError(_payeeChange(owner, GROUP, THIEF, OWNER_KEY), Errors.NotOwner.selector);
        treasury.claim(task, GROUP);
        vm.assertEq(token.balanceOf(node(3)), earned);
    }

    function test_PayIsHeldAfterPayeeDismissalUntilPayeeChanges() public {
        _changePayee(node(3));
        _dismiss(node(3));
        c.finishTask();
        _expectHeld();
        _changePayee(PAYEE);
        vm.assertEq(treasury.claim(task, GROUP), earned);
    }

    function test_HeldPayIsNeitherRefundedNorLost() public {
        _dismiss(owner);
        c.finishTask();
        vm.assertEq(treasury.refund(task, FUNDER), 3000 * TOKEN - rounds.earnedOf(task) * TOKEN / 1000);
        vm.warp(block.timestamp + 3650 days);
        _admit(owner, owner);
        vm.assertEq(treasury.claim(task, GROUP), earned);
    }

    /// Funders trust the council: nodes of its own can earn what is left of the pool (see SECURITY.md). They cannot
    /// start before the notice has passed, and cannot reach earlier earnings or collateral.
    function test_CouncilReplacingAllNodesCanTakeOnlyPayOfUnplayedRounds() public {
        vm.warp(block.timestamp + 1);
        _dismiss(owner);
        for (uint256 i; i < 4; ++i) {
            _dismiss(node(i));
            c.admit(4 + i, uint64(5 + i));
            c.join(4 + i);
        }
        vm.warp(block.timestamp + NOTICE_SECONDS - 1);
        vm.assertEq(c.nextSeats(), 0);
        vm.warp(block.timestamp + 1);
        c.play();
        c.play();
        c.finishTask();

        uint256 taken;
        for (uint64 group = 5; group <= 8; ++group) {
            taken += treasury.claim(task, group);
        }
        vm.assertTrue(taken <= 2000 * TOKEN);
        vm.assertEq(treasury.claimableOf(task, GROUP), earned);
        for (uint256 i; i < 4; ++i) {
            vm.assertEq(treasury.withdraw(task, node(i)), COLLATERAL);
        }
    }

    // --------------------------------------------------------------------------------------------------------- helpers

    function _admit(address account, address key) private {
        vm.prank(COUNCIL);
        registry.admit(account, key, GROUP);
    }

    function _dismiss(address account) private {
        vm.prank(COUNCIL);
        registry.dismiss(account);
    }

    function _consent(address member, address key) private {
        Address.functionCall(address(registry), _groupConsent(owner, GROUP, member, key, OWNER_KEY));
    }

    function _changePayee(address payee) private {
        Address.functionCall(address(registry), _payeeChange(owner, GROUP, payee, OWNER_KEY));
    }

    function _changeOwner(address successor) private {
        Address.functionCall(address(registry), _ownerChange(owner, GROUP, successor, OWNER_KEY));
    }

    function _expectNoConsent(address account, address key) private {
        vm.expectRevert(abi.encodeWithSelector(Errors.NoConsent.selector, registry.ownerOf(GROUP)));
        _admit(account, key);
    }

    function _expectHeld() private {
        vm.expectRevert(abi.encodeWithSelector(ITreasury.PayHeld.selector, GROUP));
        treasury.claim(task, GROUP);
    }

    function _expectError(bytes memory call, bytes4 selector) private {
        (bool succeeded, bytes memory reason) = address(registry).call(call);
        vm.assertFalse(succeeded);
        vm.assertEq(bytes32(bytes4(reason)), bytes32(selector));
    }

    /// Calldata of a consent (0), a change of payee (1) or a change of owner (2).
    function _call(uint256 kind, address from, uint64 group, uint256 key) private view returns (bytes memory) {
        if (kind == 0) return _groupConsent(from, group, node(4), signer(4), key);
        return kind == 1 ? _payeeChange(from, group, PAYEE, key) : _ownerChange(from, group, node(3), key);
    }

    function _groupConsent(address from, uint64 group, address member, address memberKey, uint256 key)
        private
        view
        returns (bytes memory)
    {
        GroupConsent memory m = GroupConsent(from, group, member, memberKey, _nonce(), _expiry());
        string memory kind =
            "GroupConsent(address node,uint64 group,address member,address signer,uint256 nonce,uint64 expiry)";
        return abi.encodeCall(IRegistry.consent, (m, _sign(key, kind, abi.encode(m))));
    }

    function _payeeChange(address from, uint64 group, address to, uint256 key) private view returns (bytes memory) {
        PayeeChange memory m = PayeeChange(from, group, to, _nonce(), _expiry());
        string memory kind = "PayeeChange(address node,uint64 group,address payee,uint256 nonce,uint64 expiry)";
        return abi.encodeCall(IRegistry.changePayee, (m, _sign(key, kind, abi.encode(m))));
    }

    function _ownerChange(address from, uint64 group, address to, uint256 key) private view returns (bytes memory) {
        OwnerChange memory m = OwnerChange(from, group, to, _nonce(), _expiry());
        string memory kind = "OwnerChange(address node,uint64 group,address owner,uint256 nonce,uint64 expiry)";
        return abi.encodeCall(IRegistry.changeOwner, (m, _sign(key, kind, abi.encode(m))));
    }

    function _sign(uint256 key, string memory kind, bytes memory fields) private view returns (bytes memory) {
        return sign(key, c.typed(address(registry), kind, fields));
    }

    function _nonce() private view returns (uint256) {
        return Nonces(address(registry)).nonces(owner);
    }

    function _expiry() private view returns (uint64) {
        return uint64(block.timestamp + 7 days);
    }
}
