// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {ERC20} from "@openzeppelin/contracts/token/ERC20/ERC20.sol";

/// @title TestToken
/// @notice An ERC-20 token for demos and tests. Do not use it in production.
contract TestToken is ERC20("Collegium Test Token", "CTT") {
    constructor(address holder) {
        _mint(holder, 1e27);
    }
}
