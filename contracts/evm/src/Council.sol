// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Address} from "@openzeppelin/contracts/utils/Address.sol";
import {EIP712} from "@openzeppelin/contracts/utils/cryptography/EIP712.sol";
import {MultiSignerERC7913} from "@openzeppelin/contracts/utils/cryptography/signers/MultiSignerERC7913.sol";

import "./Errors.sol";
import {ICouncil} from "./interfaces/ICouncil.sol";
import {OrderHash} from "./libraries/OrderHash.sol";
import {Signatures} from "./libraries/Signatures.sol";
import {Sorting} from "./libraries/Sorting.sol";

/// Carries out the orders that enough members have signed.
contract Council is ICouncil, EIP712("Collegium", "2"), MultiSignerERC7913 {
    uint64 private constant MAX_MEMBERS = 16;
    uint256 private constant MAX_ORDER_SECONDS = 30 days;

    /// @inheritdoc ICouncil
    mapping(bytes32 digest => bool) public isExecuted;

    constructor(address[] memory members_, uint8 threshold_) MultiSignerERC7913(_asSigners(members_), threshold_) {
        _announce(threshold_);
    }

    /// @inheritdoc ICouncil
    function execute(
        address target,
        bytes calldata call,
        bytes32 salt,
        uint64 expiry,
        address[] memory signers,
        bytes[] calldata signatures
    ) external {
        bytes32 digest = _hashTypedDataV4(OrderHash.hash(target, call, salt, expiry));
        if (isExecuted[digest]) revert OrderUsed(digest);
        if (block.timestamp > expiry) revert Expired(expiry);
        if (expiry > block.timestamp + MAX_ORDER_SECONDS) revert ExpiryTooFar(expiry);
        _requireSigned(digest, signers, signatures);

        isExecuted[digest] = true;

        emit OrderExecuted(digest, target, call, salt, expiry, signers, signatures);

        Address.functionCall(target, call);
    }

    /// @inheritdoc ICouncil
    function setMember(address member, bool isMember, uint8 threshold_) external {
        if (msg.sender != address(this)) revert OnlyCouncil();
        bytes[] memory signers = new bytes[](1);
        signers[0] = _asSigner(member);
        bool wasMember = isSigner(signers[0]);

        // In this order the threshold can be reached after every step.
        if (isMember && !wasMember) _addSigners(signers);
        _setThreshold(threshold_);
        if (!isMember && wasMember) _removeSigners(signers);

        _announce(threshold_);
    }

    /// @inheritdoc ICouncil
    function members() public view returns (address[] memory) {
        bytes[] memory signers = getSigners(0, MAX_MEMBERS);
        address[] memory accounts = new address[](signers.length);
        for (uint256 i; i < signers.length; ++i) {
            accounts[i] = address(bytes20(signers[i]));
        }
        return Sorting.ascending(accounts);
    }

    function _announce(uint8 threshold_) private {
        if (getSignerCount() > MAX_MEMBERS) revert TooManyMembers();
        emit CouncilChanged(members(), threshold_);
    }

    /// A member's signature is checked like a node's: OpenZeppelin's own check would give a wallet all of the relayer's gas.
    function _requireSigned(bytes32 digest, address[] memory signers, bytes[] calldata signatures) private view {
        uint256 needed = threshold();
        if (signers.length < needed || signers.length != signatures.length) revert NotEnoughSignatures(needed);
        for (uint256 i; i < signers.length; ++i) {
            address signer = signers[i];
            if (i != 0 && signer <= signers[i - 1]) revert SignersNotAscending();
            if (!isSigner(abi.encodePacked(signer))) revert NotMember(signer);
            if (!Signatures.isBy(signer, digest, signatures[i])) revert WrongSignature(signer);
        }
    }

    function _asSigners(address[] memory accounts) private pure returns (bytes[] memory signers) {
        signers = new bytes[](accounts.length);
        for (uint256 i; i < accounts.length; ++i) {
            signers[i] = _asSigner(accounts[i]);
        }
    }

    /// Any malformed signature recovers to the zero address, so that must never be a member.
    function _asSigner(address account) private pure returns (bytes memory) {
        if (account == address(0)) revert ZeroAddress();
        return abi.encodePacked(account);
    }
}
