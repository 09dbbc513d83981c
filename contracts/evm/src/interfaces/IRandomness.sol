// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {SeedStatus} from "../Types.sol";

/// @title IRandomness
/// @notice The source of the seeds for the draws. If consortium members produce the blocks, they can bias a block hash:
/// use a verifiable random function or a beacon instead.
interface IRandomness {
    /// @notice Returns the seed that belongs to a block.
    /// @dev A seed must never change once it is Ready, and a seed that is Lost must stay Lost.
    /// @param seedBlock A block that was in the future when the round was requested.
    /// @return status Whether the seed is Pending, Ready or Lost.
    /// @return seed The seed, if it is Ready.
    function seedOf(uint64 seedBlock) external view returns (SeedStatus status, bytes32 seed);
}
