// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {EIP712} from "@openzeppelin/contracts/utils/cryptography/EIP712.sol";
import {Nonces} from "@openzeppelin/contracts/utils/Nonces.sol";

import {Expired, WrongSignature} from "./Errors.sol";
import {Signatures} from "./libraries/Signatures.sol";

/// A contract that takes messages outside of rounds: each has a nonce and an expiry.
abstract contract SignedOnce is EIP712("Collegium", "2"), Nonces {
    /// Uses the node's nonce. Refuses a message that `speaker` did not give, gave before, or gave too long ago.
    function _use(address node, address speaker, bytes32 hash, uint256 nonce, uint64 expiry, bytes calldata signature)
        internal
    {
        if (block.timestamp > expiry) revert Expired(expiry);
        _useCheckedNonce(node, nonce);
        if (!Signatures.isBy(speaker, _hashTypedDataV4(hash), signature)) revert WrongSignature(speaker);
    }
}
