// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// @title IAnchors
/// @notice Makes off-chain logs tamper-evident. Any account can publish the Merkle root of the next range of rows (an
/// epoch) of its own log. A published epoch cannot be replaced.
interface IAnchors {
    /// @notice Emitted for every epoch.
    /// @param sender The account that keeps the log.
    /// @param epoch The epoch's number, counted from 1 for each sender.
    /// @param root The Merkle root of the rows.
    /// @param first The first row.
    /// @param last The last row, inclusive.
    event Anchored(address indexed sender, uint64 indexed epoch, bytes32 root, uint64 first, uint64 last);

    /// @notice Publishes the caller's next epoch.
    /// @dev Reverts with `RowsOutOfOrder` if the range is empty or does not continue the previous epoch.
    /// @param root The Merkle root of the rows.
    /// @param first The first row: the one after the previous epoch's last, or any row from 1 in the first epoch.
    /// @param last The last row, inclusive.
    /// @return epoch The new epoch's number.
    function anchor(bytes32 root, uint64 first, uint64 last) external returns (uint64 epoch);

    /// @param sender The account that keeps the log.
    /// @return epochs The number of epochs that it has published.
    /// @return last The last row that they cover, or 0 if there is none.
    function headOf(address sender) external view returns (uint64 epochs, uint64 last);
}
