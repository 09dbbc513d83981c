// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {ECDSA} from "@openzeppelin/contracts/utils/cryptography/ECDSA.sol";

import {Behaviour, ContractSigner} from "./ContractSigner.sol";

/// An ERC-1271 wallet that accepts its owner's signatures. The hub's tests deploy it on a real node.
contract OwnedWallet is ContractSigner {
    address public immutable owner;

    constructor(address owner_, Behaviour behaviour_) ContractSigner(0, behaviour_) {
        owner = owner_;
    }

    function _accepts(bytes32 digest, bytes calldata signature) internal view override returns (bool) {
        (address recovered,,) = ECDSA.tryRecoverCalldata(digest, signature);
        return recovered == owner;
    }
}
