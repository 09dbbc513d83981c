// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// @notice Makes a static call to an untrusted contract, with a gas limit.
/// @dev Copies at most one word of return data, so a large response costs the caller nothing.
/// @param target The contract to call.
/// @param query The calldata.
/// @param gasCap The maximum gas that the call may use.
/// @return word The first 32 bytes returned, or 0 if the call fails or returns fewer.
function cappedCall(address target, bytes memory query, uint256 gasCap) view returns (bytes32 word) {
    assembly ("memory-safe") {
        let success := staticcall(gasCap, target, add(query, 0x20), mload(query), 0, 0x20)
        if and(success, gt(returndatasize(), 0x1f)) { word := mload(0) }
    }
}
