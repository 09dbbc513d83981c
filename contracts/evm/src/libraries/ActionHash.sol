// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {UnknownAction} from "../Errors.sol";
import {ICouncil} from "../interfaces/ICouncil.sol";
import {IRegistry} from "../interfaces/IRegistry.sol";
import {IRounds} from "../interfaces/IRounds.sol";
import {ITasks} from "../interfaces/ITasks.sol";

/// @title ActionHash
/// @notice Lists the calls that the council can make, and computes their EIP-712 struct hashes.
library ActionHash {
    bytes4 private constant WAIVE = bytes4(keccak256("waive(uint64,uint32,address)"));

    /// @notice Computes an action's struct hash. Reverts with `UnknownAction` for any other call.
    /// @dev All parameters are static types, so the call's ABI encoding equals the EIP-712 encoding of its fields.
    /// @param target The contract to call.
    /// @param call The calldata.
    /// @param salt The value that distinguishes otherwise equal actions.
    /// @param expiry The last second at which the action can be executed.
    /// @return The struct hash.
    function hash(address target, bytes calldata call, bytes32 salt, uint64 expiry) internal pure returns (bytes32) {
        (string memory head, uint256 fields) = _kind(bytes4(call));
        if (call.length != 4 + 32 * fields) revert UnknownAction(bytes4(call));
        bytes32 typeHash = keccak256(bytes(string.concat(head, ",address target,bytes32 salt,uint64 expiry)")));
        bytes memory tail = abi.encode(target, salt, expiry);
        return keccak256(bytes.concat(typeHash, call[4:], tail));
    }

    /// @dev Returns the start of the action's EIP-712 type string, and the number of 32-byte words in its arguments.
    function _kind(bytes4 selector) private pure returns (string memory head, uint256 fields) {
        if (selector == IRegistry.admit.selector) return ("Admit(address node,address signer,uint64 group", 3);
        if (selector == IRegistry.dismiss.selector) return ("Dismiss(address node", 1);
        if (selector == IRegistry.nameHelper.selector) return ("NameHelper(address helper", 1);
        if (selector == ITasks.pause.selector) return ("Pause(uint64 task", 1);
        if (selector == ITasks.unpause.selector) return ("Unpause(uint64 task", 1);
        if (selector == ITasks.cancel.selector) return ("Cancel(uint64 task", 1);
        if (selector == IRounds.voidRound.selector) return ("VoidRound(uint64 task,uint32 round", 2);
        if (selector == WAIVE) return ("Waive(uint64 task,uint32 round,address node", 3);
        if (selector == ICouncil.setMember.selector) {
            return ("SetMember(address member,bool isMember,uint8 threshold", 3);
        }
        if (selector != ITasks.createTask.selector) revert UnknownAction(selector);
        head = "CreateTask(bytes32 specDigest,bytes32 initialAdapterDigest,uint32 rounds,uint8 proposers,uint8 voters,"
            "uint16 minSeats,uint32 toleranceMicronats,uint32 earlyStoppingRounds,uint32 minImprovementMicronats,"
            "uint32 trainingSeconds,uint32 committingSeconds,uint32 revealingSeconds,uint32 attestingSeconds,"
            "uint32 appealSeconds,uint32 noticeSeconds,uint64 notBefore,address gate";
        return (head, 17);
    }
}
