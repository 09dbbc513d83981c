// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// A gate that uses up its gas until `gasToLeave` is left, and then returns or reverts with `size` bytes.
contract MisbehavingGate {
    uint256 private immutable word;
    uint256 private immutable size;
    uint256 private immutable gasToLeave;
    bool private immutable reverts;

    constructor(uint256 word_, uint256 size_, uint256 gasToLeave_, bool reverts_) {
        (word, size, gasToLeave, reverts) = (word_, size_, gasToLeave_, reverts_);
    }

    fallback() external {
        (uint256 returned, uint256 length, bool fails) = (word, size, reverts);
        while (gasleft() > gasToLeave) {}
        assembly {
            mstore(0, returned)
            if fails { revert(0, length) }
            return(0, length)
        }
    }
}
