// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// A task's further condition for a seat. It is all that the rounds know of money.
interface IGate {
    /// Is given 10,000 gas. Any answer but `true`, and any failure, is a no.
    function maySit(uint64 task, address node) external view returns (bool);
}
