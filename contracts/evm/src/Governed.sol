// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {OnlyCouncil, ZeroAddress} from "./Errors.sol";
import {IGoverned} from "./interfaces/IGoverned.sol";

/// A contract that takes orders of one council, for ever.
abstract contract Governed is IGoverned {
    /// @inheritdoc IGoverned
    address public immutable council;

    constructor(address council_) {
        if (council_ == address(0)) revert ZeroAddress();
        council = council_;
    }

    modifier onlyCouncil() {
        if (msg.sender != council) revert OnlyCouncil();
        _;
    }
}
