// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {IRandomness} from "../src/interfaces/IRandomness.sol";
import {SeedStatus} from "../src/Types.sol";

/// @title BeaconRandomness
/// @notice A source of randomness for a consortium whose members seal the blocks: an independent operator publishes
/// one seed for each requested round.
/// @dev The operator is trusted to publish fresh random values and to tell nobody in advance. Without a seed, a round
/// is aborted at its deadline.
contract BeaconRandomness is IRandomness {
    /// @notice The only account that may publish seeds.
    address public immutable operator;

    /// @dev Zero until published.
    mapping(uint64 seedBlock => bytes32 seed) private _seeds;

    /// @notice Emitted when a seed is published.
    /// @param seedBlock The block that the seed belongs to.
    /// @param seed The seed.
    event SeedPublished(uint64 indexed seedBlock, bytes32 seed);

    /// @notice The sender is not the operator.
    error OnlyOperator();
    /// @notice The seed block is not yet sealed.
    error TooEarly();
    /// @notice The seed block already has a seed.
    error AlreadyPublished();
    /// @notice The operator or the seed is zero.
    error ZeroValue();

    /// @param operator_ The account that publishes seeds. It cannot be changed.
    constructor(address operator_) {
        if (operator_ == address(0)) revert ZeroValue();
        operator = operator_;
    }

    /// @notice Publishes the seed of a block, once.
    /// @dev Only after that block: from then on, no new request can name it, so no requester knows its seed.
    /// @param seedBlock The `seedBlock` of a `RoundRequested` event.
    /// @param seed 32 fresh random bytes.
    function publish(uint64 seedBlock, bytes32 seed) external {
        if (msg.sender != operator) revert OnlyOperator();
        if (block.number <= seedBlock) revert TooEarly();
        if (_seeds[seedBlock] != 0) revert AlreadyPublished();
        if (seed == 0) revert ZeroValue();

        _seeds[seedBlock] = seed;

        emit SeedPublished(seedBlock, seed);
    }

    /// @inheritdoc IRandomness
    function seedOf(uint64 seedBlock) external view returns (SeedStatus status, bytes32 seed) {
        seed = _seeds[seedBlock];
        status = seed == 0 ? SeedStatus.Pending : SeedStatus.Ready;
    }
}
