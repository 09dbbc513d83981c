// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Rotation} from "../Messages.sol";
import {NodeView} from "../Types.sol";
import {IGoverned} from "./IGoverned.sol";

/// Who takes part. A node is an account for ever, in one group for ever. Only that account changes its signing key.
/// EIP-712: domain `Collegium`, version `2`, this contract.
interface IRegistry is IGoverned {
    /// The notice period of running tasks counts from `admittedAt`.
    event NodeAdmitted(address indexed node, address indexed signer, uint64 group, uint64 admittedAt);
    /// The node gets no seat from the next request on.
    event NodeDismissed(address indexed node);
    /// The node has another signing key from now on, in open rounds too.
    event SignerRotated(address indexed node, address indexed signer, uint256 nonce, uint64 expiry, bytes signature);
    /// The constructor emits it too.
    event HelperNamed(address indexed helper);

    /// Admits a new node, or a dismissed one with the key and the group that it has; council only.
    function admit(address node, address signer, uint64 group) external;
    /// Takes a node's future seats, and nothing else; council only.
    function dismiss(address node) external;
    /// Replaces the helper, by 0 for none; council only.
    function nameHelper(address helper_) external;
    /// Replaces the signing key. The node's account signs it.
    function rotate(Rotation calldata message, bytes calldata signature) external;

    /// The account that may request rounds without being a node. It may do nothing else.
    function helper() external view returns (address);
    /// The group's first node, for ever; 0 for an unknown group.
    function ownerOf(uint64 group) external view returns (address);
    /// All but `node` is 0 for a node that was never admitted.
    function nodeOf(address node) external view returns (NodeView memory);
    /// 0 for a node that was never admitted.
    function signerOf(address node) external view returns (address);
    /// What decides on a seat. `index` is the node's place in `nodes()`.
    function admissionOf(address node) external view returns (uint32 index, uint64 group, bool admitted, uint64 since);
    /// Every node that was ever admitted, in the order of first admission.
    function nodes() external view returns (address[] memory);
    /// One entry of `nodes()`.
    function nodeAt(uint256 index) external view returns (address);
}
