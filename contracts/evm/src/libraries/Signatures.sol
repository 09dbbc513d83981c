// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {IERC1271} from "@openzeppelin/contracts/interfaces/IERC1271.sol";
import {ECDSA} from "@openzeppelin/contracts/utils/cryptography/ECDSA.sol";

import {cappedCall} from "./CappedCall.sol";

/// @title Signatures
/// @notice Verifies ECDSA and ERC-1271 signatures.
library Signatures {
    /// @dev The gas limit for an ERC-1271 check. OpenZeppelin's SignatureChecker sets none.
    uint256 internal constant CONTRACT_SIGNATURE_GAS = 100_000;
    /// @dev Signatures are emitted in events, which must stay small enough for every verifier to fetch.
    uint256 internal constant MAX_SIGNATURE_BYTES = 1024;

    /// @notice Tells whether an account has signed a digest.
    /// @dev ECDSA is tried first, so that an account with delegated code (EIP-7702) can still sign with its key.
    /// @param account The expected signer. It must not be 0, to which every malformed signature recovers.
    /// @param digest The EIP-712 digest.
    /// @param signature The signature.
    /// @return Whether the signature is valid.
    function isBy(address account, bytes32 digest, bytes calldata signature) internal view returns (bool) {
        (address recovered,,) = ECDSA.tryRecoverCalldata(digest, signature);
        if (recovered == account) return true;
        if (account.code.length == 0 || signature.length > MAX_SIGNATURE_BYTES) return false;
        bytes memory query = abi.encodeCall(IERC1271.isValidSignature, (digest, signature));
        return cappedCall(account, query, CONTRACT_SIGNATURE_GAS) == IERC1271.isValidSignature.selector;
    }
}
