// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {EIP712} from "@openzeppelin/contracts/utils/cryptography/EIP712.sol";
import {Nonces} from "@openzeppelin/contracts/utils/Nonces.sol";

import {Expired, WrongSignature} from "./Errors.sol";
import {Signatures} from "./libraries/Signatures.sol";

/// @title SignedOnce
/// @notice Replay protection for signed messages outside rounds: each has a nonce and an expiry.
abstract contract SignedOnce is EIP712("Collegium", "5"), Nonces {
    /// @notice Checks a message's expiry, nonce and signature, and consumes the nonce.
    /// @param node The node whose nonce the message carries.
    /// @param signer The account that must have signed; not 0.
    /// @param hash The message's EIP-712 struct hash.
    /// @param nonce The message's nonce; it must be the node's next.
    /// @param expiry The last second at which the message is valid.
    /// @param signature An ECDSA or ERC-1271 signature.
    function _use(address node, address signer, bytes32 hash, uint256 nonce, uint64 expiry, bytes calldata signature)
        internal
    {
        if (block.timestamp > expiry) revert Expired(expiry);
        _useCheckedNonce(node, nonce);
        if (!Signatures.isBy(signer, _hashTypedDataV4(hash), signature)) revert WrongSignature(signer);
    }
}
