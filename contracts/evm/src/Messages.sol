// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

// The EIP-712 messages of the protocol, as in `contracts/protocol/messages.py`. Unless stated otherwise, the node's
// signing key signs them. Anyone may submit them.

/// @notice Replaces a node's signing key. Signed by the node's account.
/// @param node The node's account.
/// @param signer The new signing key.
/// @param nonce The node's next nonce in the registry.
/// @param expiry The last second in which the message is accepted.
struct Rotation {
    address node;
    address signer;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant ROTATION_TYPEHASH = keccak256("Rotation(address node,address signer,uint256 nonce,uint64 expiry)");

/// @notice Lets the council admit `member` to `group` with the signing key `signer`, once, until `expiry`.
/// @param node The account of the group's owner, which signs the message.
/// @param group The group's number.
/// @param member The account of the node to admit.
/// @param signer That node's signing key.
/// @param nonce The owner's next nonce in the registry.
/// @param expiry The last second in which the message is accepted.
struct GroupConsent {
    address node;
    uint64 group;
    address member;
    address signer;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant GROUP_CONSENT_TYPEHASH =
    keccak256("GroupConsent(address node,uint64 group,address member,address signer,uint256 nonce,uint64 expiry)");

/// @notice Directs the pay of `group` to `payee`.
/// @param node The account of the group's owner, which signs the message.
/// @param group The group's number.
/// @param payee The account that receives the pay.
/// @param nonce The owner's next nonce in the registry.
/// @param expiry The last second in which the message is accepted.
struct PayeeChange {
    address node;
    uint64 group;
    address payee;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant PAYEE_CHANGE_TYPEHASH =
    keccak256("PayeeChange(address node,uint64 group,address payee,uint256 nonce,uint64 expiry)");

/// @notice Makes `owner` the owner and payee of `group`.
/// @param node The account of the group's owner, which signs the message.
/// @param group The group's number.
/// @param owner The new owner.
/// @param nonce The owner's next nonce in the registry.
/// @param expiry The last second in which the message is accepted.
struct OwnerChange {
    address node;
    uint64 group;
    address owner;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant OWNER_CHANGE_TYPEHASH =
    keccak256("OwnerChange(address node,uint64 group,address owner,uint256 nonce,uint64 expiry)");

/// @notice A node's consent to take part in a task.
/// @param node The node's account.
/// @param task The task's number.
/// @param termsDigest `keccak256(abi.encode(terms))` of the task.
/// @param policyDigest The digest of the node's policy. It is only recorded in the event.
/// @param nonce The node's next nonce in the tasks contract.
/// @param expiry The last second in which the message is accepted.
struct Approval {
    address node;
    uint64 task;
    bytes32 termsDigest;
    bytes32 policyDigest;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant APPROVAL_TYPEHASH = keccak256(
    "Approval(address node,uint64 task,bytes32 termsDigest,bytes32 policyDigest,uint256 nonce,uint64 expiry)"
);

/// @notice Withdraws an approval, from the next round on.
/// @param node The node's account.
/// @param task The task's number.
/// @param nonce The node's next nonce in the tasks contract.
/// @param expiry The last second in which the message is accepted.
struct Revocation {
    address node;
    uint64 task;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant REVOCATION_TYPEHASH = keccak256("Revocation(address node,uint64 task,uint256 nonce,uint64 expiry)");

/// @notice Binds a proposer to an adapter without disclosing it.
/// @param node The node's account.
/// @param task The task's number.
/// @param round The round's number.
/// @param context The round's current context.
/// @param seal The result of `sealOf` for the opening that will follow.
struct Proposal {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    bytes32 seal;
}

bytes32 constant PROPOSAL_TYPEHASH =
    keccak256("Proposal(address node,uint64 task,uint32 round,bytes16 context,bytes32 seal)");

/// @notice Discloses the digests behind a seal. Not signed, because the seal authenticates it.
/// @param node The node's account.
/// @param task The task's number.
/// @param round The round's number.
/// @param context The round's current context.
/// @param adapterDigest The SHA-256 of the adapter's file.
/// @param reportDigest The SHA-256 of the training report.
struct Opening {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    bytes32 adapterDigest;
    bytes32 reportDigest;
}

/// @notice Computes the seal of an opening.
/// @dev The seal covers the node, so a copy of a rival's seal cannot be opened.
/// @param opening The opening.
/// @param parentDigest The digest of the round's parent.
/// @return The seal.
function sealOf(Opening calldata opening, bytes32 parentDigest) pure returns (bytes32) {
    return keccak256(abi.encode(opening.node, parentDigest, opening.adapterDigest, opening.reportDigest));
}

/// @notice Binds a voter to its scores without disclosing them.
/// @param node The node's account.
/// @param task The task's number.
/// @param round The round's number.
/// @param context The round's current context.
/// @param commitment The result of `commitmentOf` for the reveal that will follow.
struct Commit {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    bytes32 commitment;
}

bytes32 constant COMMIT_TYPEHASH =
    keccak256("Commit(address node,uint64 task,uint32 round,bytes16 context,bytes32 commitment)");

/// @notice Discloses the scores behind a commitment. Not signed, because the commitment authenticates it.
/// @param node The node's account.
/// @param task The task's number.
/// @param round The round's number.
/// @param context The round's current context.
/// @param scores One score for each opened proposal: micronats, `BROKEN_SCORE` or `UNAVAILABLE_SCORE`.
/// @param salt A random value that keeps the scores from being guessed.
struct Reveal {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    int32[] scores;
    bytes32 salt;
}

/// @notice Computes the commitment to a reveal.
/// @dev Each score is hashed as a signed 32-byte word.
/// @param reveal The reveal.
/// @return The commitment.
function commitmentOf(Reveal calldata reveal) pure returns (bytes32) {
    bytes32 scoresHash = keccak256(abi.encodePacked(reveal.scores));
    return keccak256(abi.encode(reveal.task, reveal.round, reveal.context, reveal.node, scoresHash, reveal.salt));
}

/// @notice A voter's statement on the aggregate of the accepted adapters.
/// @param node The node's account.
/// @param task The task's number.
/// @param round The round's number.
/// @param context The round's current context.
/// @param aggregateDigest The SHA-256 of the aggregate that the voter computed.
/// @param score The parent's loss minus the aggregate's loss, in micronats.
struct Attestation {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    bytes32 aggregateDigest;
    int32 score;
}

bytes32 constant ATTESTATION_TYPEHASH =
    keccak256("Attestation(address node,uint64 task,uint32 round,bytes16 context,bytes32 aggregateDigest,int32 score)");
