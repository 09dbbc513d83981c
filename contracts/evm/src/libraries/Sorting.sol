// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// Sorts in place by binary insertion: n · log n comparisons whatever the order, and 3 gas for each word that moves. A
/// quicksort takes n² comparisons for some orders, and others choose the order here.
library Sorting {
    function ascending(address[] memory items) internal pure returns (address[] memory) {
        uint256[] memory words;
        assembly ("memory-safe") {
            words := items
        }
        ascending(words, items.length);
        return items;
    }

    /// Cuts `items` to its first `count`, which it must have, and sorts these.
    function ascending(uint256[] memory items, uint256 count) internal pure returns (uint256[] memory) {
        // Checks of bounds would cost more than the sorting.
        assembly ("memory-safe") {
            mstore(items, count)
            let first := add(items, 0x20)
            for { let i := 1 } lt(i, count) { i := add(i, 1) } {
                let item := mload(add(first, shl(5, i)))
                let low := 0
                for { let high := i } lt(low, high) {} {
                    let middle := shr(1, add(low, high))
                    switch lt(item, mload(add(first, shl(5, middle))))
                    case 0 { low := add(middle, 1) }
                    default { high := middle }
                }
                let place := add(first, shl(5, low))
                mcopy(add(place, 0x20), place, shl(5, sub(i, low)))
                mstore(place, item)
            }
        }
        return items;
    }
}
