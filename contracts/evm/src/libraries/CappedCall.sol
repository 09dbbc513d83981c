// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// The first word that a stranger's contract answers within `gasCap`; 0 if it fails or says less. No more is copied, so
/// a long answer costs nothing.
function cappedCall(address target, bytes memory query, uint256 gasCap) view returns (bytes32 word) {
    assembly ("memory-safe") {
        let answered := staticcall(gasCap, target, add(query, 0x20), mload(query), 0, 0x20)
        if and(answered, gt(returndatasize(), 0x1f)) { word := mload(0) }
    }
}
