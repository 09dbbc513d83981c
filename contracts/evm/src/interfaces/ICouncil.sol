// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// k of n members, 1 ≤ k ≤ n ≤ 16, each an account or an ERC-1271 wallet. They sign orders, and anyone relays them.
///
/// Each kind of order is an EIP-712 type with flat fields, so that a wallet shows what it does; see `OrderHash`. Domain
/// `Collegium`, version `2`, this contract. The council can make no other call.
interface ICouncil {
    /// Comes before the events of the call itself.
    event OrderExecuted(
        bytes32 indexed digest,
        address target,
        bytes call,
        bytes32 salt,
        uint64 expiry,
        address[] signers,
        bytes[] signatures
    );
    /// The council from now on; `members` ascend. The constructor emits it too.
    event CouncilChanged(address[] members, uint8 threshold);

    /// Carries an order out, once; anyone. `signers` ascend, and `expiry` is at most 30 days away. If the target refuses,
    /// its error is passed on and the order stays unused.
    function execute(
        address target,
        bytes calldata call,
        bytes32 salt,
        uint64 expiry,
        address[] calldata signers,
        bytes[] calldata signatures
    ) external;
    /// Adds, keeps or removes a member, and sets the threshold; council only.
    function setMember(address member, bool isMember, uint8 threshold) external;

    /// Ascending.
    function members() external view returns (address[] memory);
    /// Whether the order with this EIP-712 digest was carried out.
    function isExecuted(bytes32 digest) external view returns (bool);
}
