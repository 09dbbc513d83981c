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
    /// @param target The contract to call.
    /// @param call The calldata.
    /// @param salt The value that distinguishes otherwise equal actions.
    /// @param expiry The last second at which the action can be executed.
    /// @return The struct hash.
    function hash(address target, bytes calldata call, bytes32 salt, uint64 expiry) internal pure returns (bytes32) {
        (string memory head, uint256 fields) = _kind(bytes4(call));
        bytes memory values = _encodeValues(call);
        if (values.length != 32 * fields) revert UnknownAction(bytes4(call));
        bytes32 typeHash = keccak256(bytes(string.concat(head, ",address target,bytes32 salt,uint64 expiry)")));
        bytes memory tail = abi.encode(target, salt, expiry);
        return keccak256(bytes.concat(typeHash, values, tail));
    }

    /// @dev EIP-712 encodes static types as the ABI does, and a string as its hash.
    function _encodeValues(bytes calldata call) private pure returns (bytes memory) {
        if (bytes4(call) != IRounds.withholdPoints.selector) return call[4:];

        (uint64 task, uint64 group, bool isWithheld, string memory reason) =
            abi.decode(call[4:], (uint64, uint64, bool, string));
        // Otherwise the sender could add bytes that nobody has signed.
        bytes memory canonical = abi.encode(task, group, isWithheld, reason);
        if (keccak256(call[4:]) != keccak256(canonical)) revert UnknownAction(bytes4(call));
        return abi.encode(task, group, isWithheld, keccak256(bytes(reason)));
    }

    /// @dev Returns the start of the action's EIP-712 type string, and the number of its fields.
    function _kind(bytes4 selector) private pure returns (string memory head, uint256 fields) {
        if (selector == IRegistry.admit.selector) return ("Admit(address node,address signer,uint64 group", 3);
        if (selector == IRegistry.dismiss.selector) return ("Dismiss(address node", 1);
        if (selector == IRegistry.nameHelper.selector) return ("NameHelper(address helper", 1);
        if (selector == IRegistry.setPayWeight.selector) return ("SetPayWeight(uint64 group,uint16 weightPercent", 2);
        if (selector == ITasks.pause.selector) return ("Pause(uint64 task", 1);
        if (selector == ITasks.unpause.selector) return ("Unpause(uint64 task", 1);
        if (selector == ITasks.cancel.selector) return ("Cancel(uint64 task", 1);
        if (selector == IRounds.voidRound.selector) return ("VoidRound(uint64 task,uint32 round", 2);
        if (selector == IRounds.withholdPoints.selector) {
            return ("WithholdPoints(uint64 task,uint64 group,bool isWithheld,string reason", 4);
        }
        if (selector == WAIVE) return ("Waive(uint64 task,uint32 round,address node", 3);
        if (selector == ICouncil.setMember.selector) {
            return ("SetMember(address member,bool isMember,uint8 threshold", 3);
        }
        if (selector != ITasks.createTask.selector) revert UnknownAction(selector);
        head = "CreateTask(bytes32 specDigest,bytes32 initialAdapterDigest,uint32 rounds,uint8 proposers,uint8 voters,"
            "uint16 minSeats,uint32 toleranceMicronats,uint32 earlyStoppingRounds,uint32 minImprovementMicronats,"
            "uint32 trainingSeconds,uint32 committingSeconds,uint32 revealingSeconds,uint32 attestingSeconds,"
            "uint32 appealSeconds,uint32 noticeSeconds,uint32 enrolmentSeconds,uint64 notBefore,address gate";
        return (head, 18);
    }
}
