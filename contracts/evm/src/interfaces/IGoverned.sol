// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

interface IGoverned {
    /// The only caller of what is marked "council only".
    function council() external view returns (address);
}
