// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// @title IGoverned
/// @notice A contract that is governed by a council.
interface IGoverned {
    /// @return The only account that may call the functions marked "Council only". It never changes.
    function council() external view returns (address);
}
