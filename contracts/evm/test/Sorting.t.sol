// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {Arrays} from "@openzeppelin/contracts/utils/Arrays.sol";

import {Sorting} from "../src/libraries/Sorting.sol";
import {bound, vm} from "./helpers/Vm.sol";

contract SortingTest {
    function testFuzz_AsOpenZeppelinSorts(address[] memory items) public pure {
        address[] memory copy = abi.decode(abi.encode(items), (address[]));
        vm.assertEq(Sorting.ascending(items), Arrays.sort(copy));
    }

    function testFuzz_NumbersAsOpenZeppelinSorts(uint256[] memory items, uint256 count) public pure {
        uint256[] memory copy = abi.decode(abi.encode(items), (uint256[]));
        count = bound(count, 0, items.length);
        vm.assertEq(Sorting.ascending(items, count), Arrays.sort(Arrays.slice(copy, 0, count)));
    }

    function testFuzz_RepeatedOnesStay(uint8[] memory small) public pure {
        address[] memory items = new address[](small.length);
        for (uint256 i; i < items.length; ++i) {
            items[i] = address(uint160(small[i] % 5));
        }
        address[] memory copy = abi.decode(abi.encode(items), (address[]));
        vm.assertEq(Sorting.ascending(items), Arrays.sort(copy));
    }
}
