// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {ERC20} from "@openzeppelin/contracts/token/ERC20/ERC20.sol";

/// A token with non-standard behaviours that can be enabled at any time. Zero transfers always revert.
contract MisbehavingToken is ERC20("Odd", "ODD") {
    bool private takesFee;
    bool private saysNothing;
    bool private saysNo;
    address private blocked;
    address private target;
    bytes private message;
    /// The result of the last reentrant call.
    bytes public reentryResult;

    constructor(address holder) {
        _mint(holder, type(uint256).max);
    }

    /// Charges a 1% transfer fee.
    function charge() external {
        takesFee = true;
    }

    /// Returns no value, like USDT.
    function omitReturnValue() external {
        saysNothing = true;
    }

    /// Returns false and moves nothing.
    function refuse() external {
        saysNo = true;
    }

    function blockAccount(address account) external {
        blocked = account;
    }

    /// Makes the next transfer re-enter.
    function arm(address target_, bytes calldata message_) external {
        (target, message) = (target_, message_);
    }

    function transfer(address to, uint256 amount) public override returns (bool) {
        return _say(!saysNo && super.transfer(to, amount));
    }

    function transferFrom(address from, address to, uint256 amount) public override returns (bool) {
        return _say(!saysNo && super.transferFrom(from, to, amount));
    }

    function _say(bool result) private view returns (bool) {
        if (!saysNothing) return result;
        assembly { return(0, 0) }
    }

    function _update(address from, address to, uint256 amount) internal override {
        require(amount != 0 && to != blocked, "refused");
        super._update(from, to, amount);
        if (takesFee) super._update(to, address(0), (amount + 99) / 100);
        address once = target;
        target = address(0);
        if (once != address(0)) (, reentryResult) = once.call(message);
    }
}
