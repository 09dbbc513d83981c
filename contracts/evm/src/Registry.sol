// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./Errors.sol" as Errors;
import {Governed} from "./Governed.sol";
import {IRegistry} from "./interfaces/IRegistry.sol";
import {GROUP_CONSENT_TYPEHASH, GroupConsent} from "./Messages.sol";
import {OWNER_CHANGE_TYPEHASH, OwnerChange} from "./Messages.sol";
import {PAYEE_CHANGE_TYPEHASH, PayeeChange} from "./Messages.sol";
import {ROTATION_TYPEHASH, Rotation} from "./Messages.sol";
import {SignedOnce} from "./SignedOnce.sol";
import {DEFAULT_WEIGHT_PERCENT, MAX_WEIGHT_PERCENT, NodeView} from "./Types.sol";

/// @title Registry
/// @notice Stores the nodes, their signing keys and their groups.
contract Registry is IRegistry, Governed, SignedOnce {
    /// @dev The fields are documented at `NodeView`. `group` is 0 for a node that was never admitted.
    struct Admission {
        uint64 group;
        bool admitted;
        uint64 admittedAt;
    }

    /// @dev The fields are documented at `IRegistry.consentOf`.
    struct Consent {
        address signer;
        uint64 expiry;
    }

    /// @inheritdoc IRegistry
    address public helper;
    /// @inheritdoc IRegistry
    mapping(address node => address) public signerOf;
    /// @inheritdoc IRegistry
    mapping(uint64 group => address) public ownerOf;
    /// @inheritdoc IRegistry
    mapping(uint64 group => address) public payeeOf;

    /// @dev Keyed by owner rather than by group, so that a former owner's consents do not bind its successor.
    mapping(address owner => mapping(address member => Consent)) private _consents;

    /// @dev Zero for a group with the default weight.
    mapping(uint64 group => uint16) private _weightsPercent;

    address[] private _nodes;
    mapping(address node => Admission) private _admissions;

    /// @param council_ The council that governs this registry.
    /// @param helper_ The first helper, or 0 for none.
    constructor(address council_, address helper_) Governed(council_) {
        helper = helper_;

        emit HelperNamed(helper_);
    }

    // --------------------------------------------------------------------------------------------- the council's calls

    /// @inheritdoc IRegistry
    function admit(address node, address signer, uint64 group) external onlyCouncil {
        if (node == address(0) || signer == address(0)) revert Errors.ZeroAddress();
        if (group == 0) revert Errors.ZeroGroup();
        Admission storage admission = _admissions[node];

        if (admission.group == 0) {
            admission.group = group;
            signerOf[node] = signer;
            _nodes.push(node);
        } else if (admission.admitted || admission.group != group || signerOf[node] != signer) {
            revert Errors.NodeKnown(node);
        }

        address owner = ownerOf[group];
        if (owner == address(0)) {
            ownerOf[group] = node;
            payeeOf[group] = node;
        } else if (owner != node) {
            _useConsent(owner, node, signer);
        }
        admission.admitted = true;
        admission.admittedAt = uint64(block.timestamp);

        emit NodeAdmitted(node, signer, group, uint64(block.timestamp));
    }

    /// @inheritdoc IRegistry
    function dismiss(address node) external onlyCouncil {
        Admission storage admission = _admissions[node];
        if (admission.group == 0) revert Errors.NodeUnknown(node);
        if (!admission.admitted) revert Errors.NotAdmitted(node);

        admission.admitted = false;

        emit NodeDismissed(node);
    }

    /// @inheritdoc IRegistry
    function nameHelper(address helper_) external onlyCouncil {
        helper = helper_;

        emit HelperNamed(helper_);
    }

    /// @inheritdoc IRegistry
    function setPayWeight(uint64 group, uint16 weightPercent) external onlyCouncil {
        if (ownerOf[group] == address(0)) revert Errors.GroupUnknown(group);
        if (weightPercent == 0 || weightPercent > MAX_WEIGHT_PERCENT) revert Errors.InvalidWeight(weightPercent);

        _weightsPercent[group] = weightPercent;

        emit PayWeightSet(group, weightPercent);
    }

    // ------------------------------------------------------------------------------------------------- signed messages

    /// @inheritdoc IRegistry
    function rotate(Rotation calldata message, bytes calldata signature) external {
        if (message.signer == address(0)) revert Errors.ZeroAddress();
        if (signerOf[message.node] == address(0)) revert Errors.NodeUnknown(message.node);
        bytes32 hash = keccak256(abi.encode(ROTATION_TYPEHASH, message));
        _use(message.node, message.node, hash, message.nonce, message.expiry, signature);

        signerOf[message.node] = message.signer;

        emit SignerRotated(message.node, message.signer, message.nonce, message.expiry, signature);
    }

    /// @inheritdoc IRegistry
    function consent(GroupConsent calldata message, bytes calldata signature) external {
        if (message.member == address(0) || message.signer == address(0)) revert Errors.ZeroAddress();
        _requireOwner(message.node, message.group);
        bytes32 hash = keccak256(abi.encode(GROUP_CONSENT_TYPEHASH, message));
        _use(message.node, message.node, hash, message.nonce, message.expiry, signature);

        _consents[message.node][message.member] = Consent(message.signer, message.expiry);

        emit ConsentGiven(
            message.node, message.group, message.member, message.signer, message.nonce, message.expiry, signature
        );
    }

    /// @inheritdoc IRegistry
    function changePayee(PayeeChange calldata message, bytes calldata signature) external {
        if (message.payee == address(0)) revert Errors.ZeroAddress();
        _requireOwner(message.node, message.group);
        bytes32 hash = keccak256(abi.encode(PAYEE_CHANGE_TYPEHASH, message));
        _use(message.node, message.node, hash, message.nonce, message.expiry, signature);

        payeeOf[message.group] = message.payee;

        emit PayeeChanged(message.node, message.group, message.payee, message.nonce, message.expiry, signature);
    }

    /// @inheritdoc IRegistry
    function changeOwner(OwnerChange calldata message, bytes calldata signature) external {
        _requireOwner(message.node, message.group);
        // Whoever stole the owner's key can sign this too, so the new owner must be one that the council has admitted.
        Admission storage successor = _admissions[message.owner];
        if (!successor.admitted || successor.group != message.group) revert Errors.NotInGroup(message.owner);
        bytes32 hash = keccak256(abi.encode(OWNER_CHANGE_TYPEHASH, message));
        _use(message.node, message.node, hash, message.nonce, message.expiry, signature);

        ownerOf[message.group] = message.owner;
        // The previous payee may have been named with the stolen key.
        payeeOf[message.group] = message.owner;

        emit OwnerChanged(message.node, message.group, message.owner, message.nonce, message.expiry, signature);
    }

    // ----------------------------------------------------------------------------------------------------------- views

    /// @inheritdoc IRegistry
    function consentOf(uint64 group, address member) external view returns (address signer, uint64 expiry) {
        Consent storage given = _consents[ownerOf[group]][member];
        return (given.signer, given.expiry);
    }

    /// @inheritdoc IRegistry
    function isPayHeld(uint64 group) external view returns (bool) {
        return _isDismissed(ownerOf[group]) || _isDismissed(payeeOf[group]);
    }

    /// @inheritdoc IRegistry
    function payWeightOf(uint64 group) external view returns (uint16 weightPercent) {
        weightPercent = _weightsPercent[group];
        if (weightPercent == 0) weightPercent = DEFAULT_WEIGHT_PERCENT;
    }

    /// @inheritdoc IRegistry
    function nodeOf(address node) external view returns (NodeView memory) {
        Admission storage admission = _admissions[node];
        return NodeView(node, signerOf[node], admission.group, admission.admitted, admission.admittedAt);
    }

    /// @inheritdoc IRegistry
    function nodes() external view returns (address[] memory) {
        return _nodes;
    }

    // ------------------------------------------------------------------------------------------------ steps and checks

    /// @dev Consumes the owner's consent to one admission of `member` with the signing key `signer`.
    function _useConsent(address owner, address member, address signer) private {
        Consent storage given = _consents[owner][member];
        if (given.signer != signer || block.timestamp > given.expiry) revert Errors.NoConsent(owner);
        delete _consents[owner][member];
    }

    /// @dev An unknown group has the owner 0, and every malformed signature recovers to 0, so 0 is refused explicitly.
    function _requireOwner(address node, uint64 group) private view {
        if (node == address(0) || ownerOf[group] != node) revert Errors.NotOwner(node);
    }

    function _isDismissed(address account) private view returns (bool) {
        Admission storage admission = _admissions[account];
        return admission.group != 0 && !admission.admitted;
    }
}
