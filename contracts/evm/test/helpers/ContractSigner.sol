// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {IERC1271} from "@openzeppelin/contracts/interfaces/IERC1271.sol";

/// How a contract signer responds.
enum Behaviour {
    /// Accepts one digest, as ERC-1271 says.
    Honest,
    /// Consumes all gas.
    Burn,
    Revert,
    /// Like Honest, with 100 kB of extra return data.
    Huge,
    /// Returns fewer than 32 bytes.
    Short,
    /// Returns something other than the ERC-1271 magic value.
    OtherWord
}

/// A signer that is a contract.
contract ContractSigner is IERC1271 {
    bytes32 public accepted;
    Behaviour public behaviour;

    constructor(bytes32 accepted_, Behaviour behaviour_) {
        (accepted, behaviour) = (accepted_, behaviour_);
    }

    function isValidSignature(bytes32 digest, bytes calldata signature) external view returns (bytes4) {
        bytes32 word = _accepts(digest, signature) ? bytes32(IERC1271.isValidSignature.selector) : bytes32(0);
        if (behaviour == Behaviour.Revert) revert();
        while (behaviour == Behaviour.Burn) {}
        if (behaviour == Behaviour.OtherWord) word |= bytes32(uint256(1));
        uint256 size = behaviour == Behaviour.Huge ? 100_000 : behaviour == Behaviour.Short ? 4 : 32;
        assembly {
            mstore(0, word)
            return(0, size)
        }
    }

    function _accepts(bytes32 digest, bytes calldata) internal view virtual returns (bool) {
        return digest == accepted;
    }
}
