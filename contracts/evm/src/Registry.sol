// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import "./Errors.sol" as Errors;
import {Governed} from "./Governed.sol";
import {IRegistry} from "./interfaces/IRegistry.sol";
import {ROTATION_TYPEHASH, Rotation} from "./Messages.sol";
import {SignedOnce} from "./SignedOnce.sol";
import {NodeView} from "./Types.sol";

/// Nodes, their signing keys and their groups.
contract Registry is IRegistry, Governed, SignedOnce {
    struct Admission {
        uint32 index;
        uint64 group;
        bool admitted;
        uint64 admittedAt;
    }

    /// @inheritdoc IRegistry
    address public helper;
    /// @inheritdoc IRegistry
    address[] public nodeAt;
    /// @inheritdoc IRegistry
    mapping(address node => address) public signerOf;
    /// @inheritdoc IRegistry
    mapping(address node => Admission) public admissionOf;
    /// @inheritdoc IRegistry
    mapping(uint64 group => address) public ownerOf;

    constructor(address council_, address helper_) Governed(council_) {
        helper = helper_;

        emit HelperNamed(helper_);
    }

    /// @inheritdoc IRegistry
    function admit(address node, address signer, uint64 group) external onlyCouncil {
        if (node == address(0) || signer == address(0)) revert Errors.ZeroAddress();
        if (group == 0) revert Errors.ZeroGroup();
        Admission storage admission = admissionOf[node];

        if (admission.group == 0) {
            admission.index = uint32(nodeAt.length);
            admission.group = group;
            signerOf[node] = signer;
            nodeAt.push(node);
            if (ownerOf[group] == address(0)) ownerOf[group] = node;
        } else if (admission.admitted || admission.group != group || signerOf[node] != signer) {
            revert Errors.NodeKnown(node);
        }
        admission.admitted = true;
        admission.admittedAt = uint64(block.timestamp);

        emit NodeAdmitted(node, signer, group, uint64(block.timestamp));
    }

    /// @inheritdoc IRegistry
    function dismiss(address node) external onlyCouncil {
        Admission storage admission = admissionOf[node];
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
    function rotate(Rotation calldata message, bytes calldata signature) external {
        if (message.signer == address(0)) revert Errors.ZeroAddress();
        if (signerOf[message.node] == address(0)) revert Errors.NodeUnknown(message.node);
        bytes32 hash = keccak256(abi.encode(ROTATION_TYPEHASH, message));
        _use(message.node, message.node, hash, message.nonce, message.expiry, signature);

        signerOf[message.node] = message.signer;

        emit SignerRotated(message.node, message.signer, message.nonce, message.expiry, signature);
    }

    /// @inheritdoc IRegistry
    function nodeOf(address node) external view returns (NodeView memory) {
        Admission storage admission = admissionOf[node];
        return NodeView(node, signerOf[node], admission.group, admission.admitted, admission.admittedAt);
    }

    /// @inheritdoc IRegistry
    function nodes() external view returns (address[] memory) {
        return nodeAt;
    }
}
