// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

// The messages of the protocol (EIP-712), as in `contracts/messages.py`. The node's signing key signs them, unless it
// says otherwise. Those without a round carry the node's next nonce at their contract, and an expiry in unix seconds.

/// Replaces the signing key. Signed by the node's own account.
struct Rotation {
    address node;
    address signer;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant ROTATION_TYPEHASH = keccak256("Rotation(address node,address signer,uint256 nonce,uint64 expiry)");

/// @notice Lets the council admit `member` to `group` with the signing key `signer`, once, until `expiry`.
/// @dev Signed by the account of `node`, the group's owner.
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
/// @dev Signed by the account of `node`, the group's owner.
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
/// @dev Signed by the account of `node`, the group's current owner.
struct OwnerChange {
    address node;
    uint64 group;
    address owner;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant OWNER_CHANGE_TYPEHASH =
    keccak256("OwnerChange(address node,uint64 group,address owner,uint256 nonce,uint64 expiry)");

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

/// Takes an approval back, from the next round on.
struct Revocation {
    address node;
    uint64 task;
    uint256 nonce;
    uint64 expiry;
}

bytes32 constant REVOCATION_TYPEHASH = keccak256("Revocation(address node,uint64 task,uint256 nonce,uint64 expiry)");

struct Proposal {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    bytes32 seal;
}

bytes32 constant PROPOSAL_TYPEHASH =
    keccak256("Proposal(address node,uint64 task,uint32 round,bytes16 context,bytes32 seal)");

/// Not signed: the seal is its proof.
struct Opening {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    bytes32 adapterDigest;
    bytes32 reportDigest;
}

/// It names the node, so a copy of a rival's seal cannot be opened.
function sealOf(Opening calldata opening, bytes32 parentDigest) pure returns (bytes32) {
    return keccak256(abi.encode(opening.node, parentDigest, opening.adapterDigest, opening.reportDigest));
}

struct Commit {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    bytes32 commitment;
}

bytes32 constant COMMIT_TYPEHASH =
    keccak256("Commit(address node,uint64 task,uint32 round,bytes16 context,bytes32 commitment)");

/// Not signed: the commitment is its proof.
struct Reveal {
    address node;
    uint64 task;
    uint32 round;
    bytes16 context;
    int32[] scores;
    bytes32 salt;
}

/// The scores are hashed as 32 bytes each.
function commitmentOf(Reveal calldata reveal) pure returns (bytes32) {
    bytes32 scoresHash = keccak256(abi.encodePacked(reveal.scores));
    return keccak256(abi.encode(reveal.task, reveal.round, reveal.context, reveal.node, scoresHash, reveal.salt));
}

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
