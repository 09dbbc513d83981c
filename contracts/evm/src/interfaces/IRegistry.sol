// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {GroupConsent, OwnerChange, PayeeChange, Rotation} from "../Messages.sol";
import {NodeView} from "../Types.sol";
import {IGoverned} from "./IGoverned.sol";

/// @title IRegistry
/// @notice The consortium's membership. A node is identified by its account and belongs to one group permanently. A
/// group shares one seat and one balance of points. Its owner is one of its nodes, initially the first.
/// @dev Messages are signed by the node's account, not by its signing key (ECDSA or ERC-1271), and anyone may relay
/// them. They share one nonce per node. EIP-712 domain: name `Collegium`, version `5`, this contract.
interface IRegistry is IGoverned {
    /// @notice Emitted when a node is admitted or re-admitted.
    /// @param node The node's account.
    /// @param signer Its signing key.
    /// @param group Its group.
    /// @param admittedAt The start of the notice period for running tasks, in unix seconds.
    event NodeAdmitted(address indexed node, address indexed signer, uint64 group, uint64 admittedAt);

    /// @notice Emitted when a node is dismissed. It gets no seat in rounds requested from now on.
    /// @param node The node's account.
    event NodeDismissed(address indexed node);

    /// @notice Emitted when a node replaces its signing key. The change also applies to open rounds.
    /// @param node The node's account.
    /// @param signer The new signing key.
    /// @param nonce The message's nonce.
    /// @param expiry The message's expiry, in unix seconds.
    /// @param signature The account's signature of the `Rotation`.
    event SignerRotated(address indexed node, address indexed signer, uint256 nonce, uint64 expiry, bytes signature);

    /// @notice Emitted when a group's owner consents to the admission of a node.
    /// @param node The owner.
    /// @param group The group.
    /// @param member The node that may be admitted.
    /// @param signer The signing key with which it may be admitted.
    /// @param nonce The message's nonce.
    /// @param expiry The last second at which the council can use the consent.
    /// @param signature The owner's signature of the `GroupConsent`.
    event ConsentGiven(
        address indexed node,
        uint64 indexed group,
        address member,
        address signer,
        uint256 nonce,
        uint64 expiry,
        bytes signature
    );

    /// @notice Emitted when a group's owner names a payee.
    /// @param node The owner.
    /// @param group The group.
    /// @param payee The account that receives the group's pay from now on.
    /// @param nonce The message's nonce.
    /// @param expiry The message's expiry, in unix seconds.
    /// @param signature The owner's signature of the `PayeeChange`.
    event PayeeChanged(
        address indexed node, uint64 indexed group, address payee, uint256 nonce, uint64 expiry, bytes signature
    );

    /// @notice Emitted when a group's ownership is transferred.
    /// @param node The previous owner.
    /// @param group The group.
    /// @param owner The new owner, which is also the new payee.
    /// @param nonce The message's nonce.
    /// @param expiry The message's expiry, in unix seconds.
    /// @param signature The previous owner's signature of the `OwnerChange`.
    event OwnerChanged(
        address indexed node, uint64 indexed group, address owner, uint256 nonce, uint64 expiry, bytes signature
    );

    /// @notice Emitted at deployment and whenever the helper is replaced.
    /// @param helper The new helper, or 0 for none.
    event HelperNamed(address indexed helper);

    /// @notice Emitted when the council sets a group's pay weight.
    /// @param group The group.
    /// @param weightPercent Its weight.
    event PayWeightSet(uint64 indexed group, uint16 weightPercent);

    /// @notice Admits a new node, or re-admits a dismissed one with its current signing key and group. Council only.
    /// @dev The first node of a group becomes its owner and payee. Every admission of a node other than the owner,
    /// including a re-admission, consumes a consent of the owner.
    /// @param node The node's account.
    /// @param signer Its signing key.
    /// @param group Its group; not 0.
    function admit(address node, address signer, uint64 group) external;

    /// @notice Excludes a node from future rounds. Council only.
    /// @dev The node keeps its seat in an open round and its collateral. See also `isPayHeld`.
    /// @param node An admitted node.
    function dismiss(address node) external;

    /// @notice Replaces the helper. Council only.
    /// @param helper_ The new helper, or 0 for none.
    function nameHelper(address helper_) external;

    /// @notice Sets a group's pay weight, for the rounds of all tasks that close from now on. Council only.
    /// @param group A group with at least one node.
    /// @param weightPercent From 1 to 10,000. The default is 100.
    function setPayWeight(uint64 group, uint16 weightPercent) external;

    /// @notice Replaces a node's signing key.
    /// @param message The node and its new key.
    /// @param signature The signature of the node's account.
    function rotate(Rotation calldata message, bytes calldata signature) external;

    /// @notice Records the owner's consent to one admission of a node to its group.
    /// @dev Replaces an earlier consent for the same node. A dismissed owner may consent, to bring in a successor.
    /// @param message The group, the joining node and its signing key. The consent lapses at `message.expiry`.
    /// @param signature The signature of the owner's account.
    function consent(GroupConsent calldata message, bytes calldata signature) external;

    /// @notice Names the account that receives a group's pay, including pay that is earned but not yet claimed.
    /// @param message The group and its new payee.
    /// @param signature The signature of the owner's account.
    function changePayee(PayeeChange calldata message, bytes calldata signature) external;

    /// @notice Transfers a group's ownership to one of its admitted nodes, which also becomes the payee.
    /// @dev A dismissed owner may do this: it is how held pay is released after a key was stolen.
    /// @param message The group and its new owner.
    /// @param signature The signature of the current owner's account.
    function changeOwner(OwnerChange calldata message, bytes calldata signature) external;

    /// @return The account that may request rounds without being a node, and end phases early.
    function helper() external view returns (address);

    /// @param group The group.
    /// @return The node that owns the group, or 0 for an unknown group.
    function ownerOf(uint64 group) external view returns (address);

    /// @param group The group.
    /// @return The account that receives the group's pay, or 0 for an unknown group.
    function payeeOf(uint64 group) external view returns (address);

    /// @notice Tells whether a treasury must hold back a group's pay.
    /// @dev A dismissed node's key may be stolen, so neither it nor a payee named by it is paid.
    /// @param group The group.
    /// @return True while the group's owner or payee is a dismissed node.
    function isPayHeld(uint64 group) external view returns (bool);

    /// @notice Returns a group's pay weight. Proposers share a round's points in proportion to their weights.
    /// @param group The group.
    /// @return weightPercent 100, unless the council has set another.
    function payWeightOf(uint64 group) external view returns (uint16 weightPercent);

    /// @notice Returns the current owner's unused consent to a node's admission, or zeros. It may have expired.
    /// @param group The group.
    /// @param member The joining node.
    /// @return signer The signing key with which the node may be admitted.
    /// @return expiry The last second at which it may be admitted.
    function consentOf(uint64 group, address member) external view returns (address signer, uint64 expiry);

    /// @param node The node's account.
    /// @return The node's state. For a node that was never admitted, every field but `node` is 0.
    function nodeOf(address node) external view returns (NodeView memory);

    /// @param node The node's account.
    /// @return Its signing key, or 0 if it was never admitted.
    function signerOf(address node) external view returns (address);

    /// @return Every node that was ever admitted, in the order of first admission.
    function nodes() external view returns (address[] memory);
}
