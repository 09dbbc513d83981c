// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// @title Sorting
/// @notice Merge sort and binary search.
/// @dev Participants choose the addresses and scores that are sorted. OpenZeppelin's quicksort takes quadratic time on
/// some inputs, which would let them make a round run out of gas. Merge sort takes n log n steps on every input.
/// Unchecked arithmetic is used only on indices, which stay below twice the array's length.
library Sorting {
    /// @notice Sorts numbers in ascending order.
    /// @param values The numbers. The array is used as working space, so its contents are undefined afterwards.
    /// @return The sorted numbers.
    function ascending(int256[] memory values) internal pure returns (int256[] memory) {
        uint256 length = values.length;
        int256[] memory merged = new int256[](length);
        unchecked {
            for (uint256 width = 1; width < length; width *= 2) {
                for (uint256 start; start < length; start += 2 * width) {
                    uint256 middle = start + width < length ? start + width : length;
                    uint256 end = middle + width < length ? middle + width : length;
                    _merge(values, merged, start, middle, end);
                }
                (values, merged) = (merged, values);
            }
        }
        return values;
    }

    /// @notice Returns a copy of `accounts` in ascending order.
    function ascending(address[] memory accounts) internal pure returns (address[] memory sorted) {
        int256[] memory values = new int256[](accounts.length);
        for (uint256 i; i < accounts.length; ++i) {
            values[i] = int256(uint256(uint160(accounts[i])));
        }

        values = ascending(values);
        sorted = new address[](accounts.length);
        for (uint256 i; i < accounts.length; ++i) {
            sorted[i] = address(uint160(uint256(values[i])));
        }
    }

    /// @notice Returns the index of the first entry of `sorted` that is not less than `value`.
    function lowerBound(int256[] memory sorted, int256 value) internal pure returns (uint256 low) {
        uint256 high = sorted.length;
        unchecked {
            while (low < high) {
                uint256 middle = (low + high) / 2;
                if (sorted[middle] < value) low = middle + 1;
                else high = middle;
            }
        }
    }

    /// @dev Merges the sorted runs `source[start:middle]` and `source[middle:end]` into `target[start:end]`.
    function _merge(int256[] memory source, int256[] memory target, uint256 start, uint256 middle, uint256 end)
        private
        pure
    {
        uint256 left = start;
        uint256 right = middle;
        unchecked {
            for (uint256 i = start; i < end; ++i) {
                if (left == middle) target[i] = source[right++];
                else if (right == end || source[left] <= source[right]) target[i] = source[left++];
                else target[i] = source[right++];
            }
        }
    }
}
