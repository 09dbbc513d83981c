// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {IERC1271} from "@openzeppelin/contracts/interfaces/IERC1271.sol";
import {ECDSA} from "@openzeppelin/contracts/utils/cryptography/ECDSA.sol";

import {cappedCall} from "./CappedCall.sol";

/// Who spoke: the account's key (ECDSA), or its contract (ERC-1271).
library Signatures {
    /// What a contract signer may spend on checking its signature. OpenZeppelin's SignatureChecker has no cap.
    uint256 internal constant CONTRACT_SIGNATURE_GAS = 100_000;
    /// Signatures go into events, which every verifier must be able to read.
    uint256 internal constant MAX_SIGNATURE_BYTES = 1024;

    /// Whether `account`, not the zero address, has signed the digest. ECDSA is tried first, so that an account with delegated
    /// code keeps its key.
    function isBy(address account, bytes32 digest, bytes calldata signature) internal view returns (bool) {
        (address recovered,,) = ECDSA.tryRecoverCalldata(digest, signature);
        if (recovered == account) return true;
        if (account.code.length == 0 || signature.length > MAX_SIGNATURE_BYTES) return false;
        bytes memory query = abi.encodeCall(IERC1271.isValidSignature, (digest, signature));
        return cappedCall(account, query, CONTRACT_SIGNATURE_GAS) == IERC1271.isValidSignature.selector;
    }
}
