// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Address} from "@openzeppelin/contracts/utils/Address.sol";
import {EIP712} from "@openzeppelin/contracts/utils/cryptography/EIP712.sol";
import {EnumerableSet} from "@openzeppelin/contracts/utils/structs/EnumerableSet.sol";

import "./Errors.sol";
import {ICouncil} from "./interfaces/ICouncil.sol";
import {ActionHash} from "./libraries/ActionHash.sol";
import {Signatures} from "./libraries/Signatures.sol";
import {Sorting} from "./libraries/Sorting.sol";

/// @title Council
/// @notice Executes the governance calls that enough members have signed.
contract Council is ICouncil, EIP712("Collegium", "5") {
    using EnumerableSet for EnumerableSet.AddressSet;

    uint256 private constant MAX_MEMBERS = 16;
    uint256 private constant MAX_ACTION_SECONDS = 30 days;

    /// @inheritdoc ICouncil
    uint8 public threshold;
    /// @inheritdoc ICouncil
    mapping(bytes32 digest => bool) public isExecuted;

    EnumerableSet.AddressSet private _members;

    /// @param members_ The founding members: distinct, and not 0.
    /// @param threshold_ The number of signatures that an action needs.
    constructor(address[] memory members_, uint8 threshold_) {
        for (uint256 i; i < members_.length; ++i) {
            _requireNotZero(members_[i]);
            if (!_members.add(members_[i])) revert DuplicateMember(members_[i]);
        }
        _setThreshold(threshold_);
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
        bytes32 digest = _hashTypedDataV4(ActionHash.hash(target, call, salt, expiry));
        if (isExecuted[digest]) revert ActionAlreadyExecuted(digest);
        if (block.timestamp > expiry) revert Expired(expiry);
        if (expiry > block.timestamp + MAX_ACTION_SECONDS) revert ExpiryTooFar(expiry);
        _requireSigned(digest, signers, signatures);

        isExecuted[digest] = true;

        emit ActionExecuted(digest, target, call, salt, expiry, signers, signatures);

        Address.functionCall(target, call);
    }

    /// @inheritdoc ICouncil
    function setMember(address member, bool isMember, uint8 threshold_) external {
        if (msg.sender != address(this)) revert OnlyCouncil();
        _requireNotZero(member);

        if (isMember) _members.add(member);
        else _members.remove(member);
        _setThreshold(threshold_);
    }

    /// @inheritdoc ICouncil
    function members() public view returns (address[] memory) {
        return Sorting.ascending(_members.values());
    }

    /// @dev Completes a change of members: checks 1 <= threshold <= members <= 16 and announces the new council.
    function _setThreshold(uint8 threshold_) private {
        uint256 count = _members.length();
        if (threshold_ == 0 || threshold_ > count) revert InvalidThreshold(count);
        if (count > MAX_MEMBERS) revert TooManyMembers();

        threshold = threshold_;

        emit CouncilChanged(members(), threshold_);
    }

    /// @dev Requires valid signatures of at least `threshold` members. The ascending order rules out duplicates.
    function _requireSigned(bytes32 digest, address[] memory signers, bytes[] calldata signatures) private view {
        if (signers.length < threshold || signers.length != signatures.length) revert NotEnoughSignatures(threshold);
        for (uint256 i; i < signers.length; ++i) {
            address signer = signers[i];
            if (i != 0 && signer <= signers[i - 1]) revert SignersNotAscending();
            if (!_members.contains(signer)) revert NotMember(signer);
            if (!Signatures.isBy(signer, digest, signatures[i])) revert WrongSignature(signer);
        }
    }

    /// @dev Every malformed signature recovers to the zero address, so that must never be a member.
    function _requireNotZero(address member) private pure {
        if (member == address(0)) revert ZeroAddress();
    }
}
