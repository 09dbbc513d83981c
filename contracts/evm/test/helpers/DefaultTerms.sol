// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

// The product's default terms. A Python test compares them with `DEFAULT_TERMS` in `contracts/protocol/terms.py`.
uint32 constant DEFAULT_ROUNDS = 5;
uint8 constant DEFAULT_PROPOSERS = 16;
uint8 constant DEFAULT_VOTERS = 64;
uint16 constant DEFAULT_MIN_SEATS = 2;
uint32 constant DEFAULT_TOLERANCE_MICRONATS = 50_000;
uint32 constant DEFAULT_EARLY_STOPPING_ROUNDS = 2;
uint32 constant DEFAULT_MIN_IMPROVEMENT_MICRONATS = 5000;
