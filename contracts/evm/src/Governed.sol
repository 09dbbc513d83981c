// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {OnlyCouncil, ZeroAddress} from "./Errors.sol";
import {IGoverned} from "./interfaces/IGoverned.sol";

/// @title Governed
/// @notice Base of the contracts that are governed by one immutable council.
abstract contract Governed is IGoverned {
    /// @inheritdoc IGoverned
    address public immutable council;

    /// @param council_ The council; not 0.
    constructor(address council_) {
        if (council_ == address(0)) revert ZeroAddress();
        council = council_;
    }

    /// @dev Restricts a function to the council.
    modifier onlyCouncil() {
        if (msg.sender != council) revert OnlyCouncil();
        _;
    }
}
