// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

/// @title ICouncil
/// @notice A k-of-n multisig, 1 <= k <= n <= 16, that can execute only the consortium's governance actions.
/// Members are accounts or ERC-1271 wallets. They sign off chain, and anyone may relay a signed action.
/// @dev Each kind of action is an EIP-712 type with flat fields, so that a wallet can display it; see `ActionHash`.
/// EIP-712 domain: name `Collegium`, version `5`, this contract.
interface ICouncil {
    /// @notice Emitted for every action, before the events of the call that it makes.
    /// @param digest The action's EIP-712 digest.
    /// @param target The contract that is called.
    /// @param call The calldata.
    /// @param salt The value that distinguishes otherwise equal actions.
    /// @param expiry The last second at which the action could be executed.
    /// @param signers The members who signed, in ascending order.
    /// @param signatures One signature per signer.
    event ActionExecuted(
        bytes32 indexed digest,
        address target,
        bytes call,
        bytes32 salt,
        uint64 expiry,
        address[] signers,
        bytes[] signatures
    );

    /// @notice Emitted at deployment and by every `setMember`.
    /// @param members All members, in ascending order.
    /// @param threshold The number of signatures that an action needs.
    event CouncilChanged(address[] members, uint8 threshold);

    /// @notice Executes a signed action, at most once. Anyone may call this.
    /// @dev If the target reverts, its error is passed on and the action remains unused.
    /// @param target The contract to call.
    /// @param call The calldata; one of the kinds in `ActionHash`.
    /// @param salt Any value; it distinguishes otherwise equal actions.
    /// @param expiry The last second at which the action can be executed; at most 30 days from now.
    /// @param signers At least `threshold()` current members, in ascending order.
    /// @param signatures One signature per signer.
    function execute(
        address target,
        bytes calldata call,
        bytes32 salt,
        uint64 expiry,
        address[] calldata signers,
        bytes[] calldata signatures
    ) external;

    /// @notice Adds, keeps or removes a member, and sets the threshold. Only callable through an action.
    /// @param member The account; not 0.
    /// @param isMember Whether it is a member afterwards.
    /// @param threshold_ The new threshold: from 1 to the number of members afterwards.
    function setMember(address member, bool isMember, uint8 threshold_) external;

    /// @return All members, in ascending order.
    function members() external view returns (address[] memory);

    /// @return The number of signatures that an action needs.
    function threshold() external view returns (uint8);

    /// @param digest An action's EIP-712 digest.
    /// @return Whether that action has been executed.
    function isExecuted(bytes32 digest) external view returns (bool);
}
