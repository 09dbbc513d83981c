// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Arrays} from "@openzeppelin/contracts/utils/Arrays.sol";

import {Sorting} from "../src/libraries/Sorting.sol";
import {vm} from "./helpers/Vm.sol";

/// forge-config: default.fuzz.runs = 64
contract SortingTest {
    function testFuzz_AddressSortMatchesOpenZeppelin(address[] memory items) public pure {
        address[] memory sorted = Sorting.ascending(items);
        vm.assertEq(sorted, Arrays.sort(items));
    }

    function testFuzz_SignedSortAndLowerBoundMatchOpenZeppelin(int8[] memory small) public pure {
        int256[] memory values = new int256[](small.length);
        uint256[] memory raised = new uint256[](small.length);
        for (uint256 i; i < small.length; ++i) {
            values[i] = small[i] % 5;
            raised[i] = uint256(values[i] + 5);
        }
        values = Sorting.ascending(values);
        raised = Arrays.sort(raised);
        for (uint256 i; i < small.length; ++i) {
            vm.assertEq(uint256(values[i] + 5), raised[i]);
        }
        for (uint256 sought; sought <= 10; ++sought) {
            vm.assertEq(Sorting.lowerBound(values, int256(sought) - 5), Arrays.lowerBoundMemory(raised, sought));
        }
    }
}
