// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {IERC20} from "@openzeppelin/contracts/token/ERC20/IERC20.sol";
import {Address} from "@openzeppelin/contracts/utils/Address.sol";
import {Nonces} from "@openzeppelin/contracts/utils/Nonces.sol";

import {ILens} from "../../src/interfaces/ILens.sol";
import {IRegistry} from "../../src/interfaces/IRegistry.sol";
import {IRounds} from "../../src/interfaces/IRounds.sol";
import {ITasks} from "../../src/interfaces/ITasks.sol";
import {ITreasury} from "../../src/interfaces/ITreasury.sol";
import {Approval, Attestation, Commit, Opening, Proposal, Reveal, Revocation, Rotation} from "../../src/Messages.sol";
import {GroupConsent} from "../../src/Messages.sol";
import {Header, Participant, Results} from "../../src/RoundState.sol";
import "../../src/Types.sol";
import "./DefaultTerms.sol";
import {bound, vm} from "./Vm.sol";

uint256 constant TOKEN = 1e18;
uint96 constant COLLATERAL = 100e18;
uint32 constant APPEAL_SECONDS = 3 days;
uint32 constant NOTICE_SECONDS = 5 days;
bytes32 constant INITIAL_ADAPTER = keccak256("initial adapter");
bytes32 constant AGGREGATE = keccak256("aggregate");
address constant COUNCIL = address(0xC0);
address constant HELPER = address(0x4E1);
address constant FUNDER = address(0xF0);
address constant OUTSIDER = address(0xBAD);
// A set of nodes is a mask: bit i is node i.
uint256 constant ALL = type(uint256).max;

function only(uint256 i) pure returns (uint256) {
    return 1 << i;
}

function first(uint256 count) pure returns (uint256) {
    return (1 << count) - 1;
}

/// Node number `n` of a set, counted from 0.
function nth(uint256 nodes, uint256 n) pure returns (uint256 i) {
    for (;; ++i) {
        if (nodes & only(i) == 0) continue;
        if (n == 0) return i;
        --n;
    }
}

/// Node addresses ascend with i. Node i has the signing key i + 1 and, by default, the group i + 1.
function node(uint256 i) pure returns (address) {
    return address(uint160(type(uint160).max / 15 + i));
}

function signer(uint256 i) pure returns (address) {
    return vm.addr(i + 1);
}

function sign(uint256 key, bytes32 digest) pure returns (bytes memory) {
    (uint8 v, bytes32 r, bytes32 s) = vm.sign(key, digest);
    return abi.encodePacked(r, s, v);
}

/// Deploys the contracts and acts for the nodes, in the latest round of one task. It is a contract of its own so that it
/// is compiled once. Its hashes are written out a second time, independently of `src`.
contract Consortium {
    IRegistry public registry;
    ITasks public tasks;
    IRounds public rounds;
    ILens public lens;
    ITreasury public treasury;
    IERC20 public token;
    uint64 public task;
    uint256 public size;

    address private immutable council;
    bytes32 private seed = keccak256("seed");
    uint32 private toleranceMicronats;
    /// Differences from the default score, which is 0.1 nats for node 0, 0.2 for node 1, and so on.
    mapping(uint256 voter => mapping(uint256 proposer => int256)) private bias;
    uint256[] private opened;

    constructor(address council_) {
        council = council_;
        vm.roll(1000);
        vm.warp(1_800_000_000);
        address randomness = vm.deployCode("BlockhashRandomness.sol:BlockhashRandomness");
        registry = IRegistry(vm.deployCode("Registry.sol:Registry", abi.encode(council, HELPER)));
        address futureRounds = vm.computeCreateAddress(address(this), vm.getNonce(address(this)) + 1);
        tasks = ITasks(vm.deployCode("Tasks.sol:Tasks", abi.encode(registry, futureRounds, 60)));
        rounds = IRounds(vm.deployCode("Rounds.sol:Rounds", abi.encode(registry, tasks, randomness)));
        lens = ILens(vm.deployCode("Lens.sol:Lens", abi.encode(rounds)));
    }

    // ------------------------------------------------------------------------------------------------- nodes and tasks

    /// Admits nodes until there are `count`, in reverse, so that no test relies on sorted admissions.
    function grow(uint256 count) public {
        uint256 known = size;
        for (uint256 i = count; i > known; --i) {
            admit(i - 1, uint64(i));
        }
    }

    /// Obtains the consent of the group's owner first, where that is needed.
    function admit(uint256 i, uint64 group) public {
        address owner = registry.ownerOf(group);
        if (owner != address(0) && owner != node(i)) {
            bytes memory code = owner.code;
            vm.etch(owner, hex"631626ba7e60e01b5f5260205ff3"); // temporary accept-all ERC-1271 wallet
            uint256 nonce = Nonces(address(registry)).nonces(owner);
            registry.consent(GroupConsent(owner, group, node(i), signer(i), nonce, uint64(block.timestamp)), "");
            vm.etch(owner, code);
        }
        vm.prank(council);
        registry.admit(node(i), signer(i), group);
        if (i >= size) size = i + 1;
    }

    /// Rotates node i's signing key. Its account has no private key, so it gets ERC-1271 code that accepts anything.
    function rotate(uint256 i, address to) external {
        vm.etch(node(i), hex"631626ba7e60e01b5f5260205ff3");
        uint256 nonce = Nonces(address(registry)).nonces(node(i));
        registry.rotate(Rotation(node(i), to, nonce, uint64(block.timestamp)), "");
    }

    /// Returns the terms of most tests: three rounds, four proposers, four voters and no early stopping.
    function terms() public view returns (Terms memory result) {
        (result.specDigest, result.initialAdapterDigest) = (keccak256("spec"), INITIAL_ADAPTER);
        (result.rounds, result.proposers, result.voters, result.minSeats) = (3, 4, 4, 2);
        (result.trainingSeconds, result.committingSeconds) = (400, 300);
        (result.revealingSeconds, result.attestingSeconds) = (100, 200);
        (result.appealSeconds, result.noticeSeconds) = (APPEAL_SECONDS, NOTICE_SECONDS);
        (result.toleranceMicronats, result.gate) = (toleranceMicronats, address(treasury));
    }

    /// Creates a task that `members` have joined.
    function create(Terms memory terms_, uint256 members) public returns (uint64) {
        vm.prank(council);
        task = tasks.createTask(terms_);
        for (uint256 i = size; i != 0; --i) {
            if (members & only(i - 1) != 0) join(i - 1);
        }
        return task;
    }

    /// Creates a task for the first `seats` nodes.
    function start(uint256 seats, uint8 maxProposers, uint8 maxVoters) external returns (uint64) {
        grow(seats);
        Terms memory terms_ = terms();
        (terms_.proposers, terms_.voters) = (maxProposers, maxVoters);
        return create(terms_, first(seats));
    }

    /// Creates a task with the product's default rules for the first `seats` nodes.
    function startWithDefaults(uint256 seats) external returns (uint64) {
        grow(seats);
        Terms memory terms_ = terms();
        (terms_.rounds, terms_.proposers, terms_.voters) = (DEFAULT_ROUNDS, DEFAULT_PROPOSERS, DEFAULT_VOTERS);
        terms_.minSeats = DEFAULT_MIN_SEATS;
        terms_.toleranceMicronats = DEFAULT_TOLERANCE_MICRONATS;
        terms_.earlyStoppingRounds = DEFAULT_EARLY_STOPPING_ROUNDS;
        terms_.minImprovementMicronats = DEFAULT_MIN_IMPROVEMENT_MICRONATS;
        return create(terms_, first(seats));
    }

    /// Sets the tolerance of the tasks that are created from now on.
    function useTolerance(uint32 micronats) external {
        toleranceMicronats = micronats;
    }

    function selectTask(uint64 task_) external {
        task = task_;
    }

    /// Approves, and deposits where that is needed.
    function join(uint256 i) public {
        sendApproval(approval(i));
        if (address(treasury) != address(0) && !treasury.isEligible(task, node(i))) treasury.deposit(task, node(i));
    }

    function revoke(uint256 i) external {
        Revocation memory message =
            Revocation(node(i), task, Nonces(address(tasks)).nonces(node(i)), uint64(block.timestamp));
        tasks.revoke(message, sign(i + 1, digest(message)));
    }

    /// Deploys a treasury for the tasks created from now on.
    function useTreasury(string calldata tokenArtifact, uint96 collateral) external {
        token = IERC20(vm.deployCode(tokenArtifact, abi.encode(this)));
        treasury = ITreasury(vm.deployCode("Treasury.sol:Treasury", abi.encode(rounds, token, collateral)));
        token.approve(address(treasury), type(uint256).max);
    }

    function fund(address funder, uint256 amount) external {
        token.transfer(funder, amount);
        vm.prank(funder);
        token.approve(address(treasury), amount);
        vm.prank(funder);
        treasury.fund(task, amount);
    }

    function deposit(uint256 i) external returns (uint256) {
        return treasury.deposit(task, node(i));
    }

    /// Ends the task if it is running, books all rounds, and waits out the appeal window.
    function finishTask() external {
        if (tasks.statusOf(task).endedAt == 0) {
            vm.prank(council);
            tasks.cancel(task);
        }
        while (treasury.roundsBooked(task) < round()) treasury.book(task);
        vm.warp(block.timestamp + APPEAL_SECONDS);
    }

    // ---------------------------------------------------------------------------------------------------------- rounds

    function useSeed(bytes32 seed_) external {
        seed = seed_;
    }

    /// Sets the score that `voters` give a proposer from now on.
    function score(uint256 voters, uint256 proposer, int32 value) external {
        for (uint256 i; i < size; ++i) {
            if (voters & only(i) != 0) bias[i][proposer] = value - _defaultScore(proposer);
        }
    }

    function request() public {
        vm.prank(HELPER);
        rounds.requestRound(task);
    }

    /// Sends the message of each of `nodes` that the phase is waiting for.
    function sendMessages(uint256 nodes) public {
        for (uint256 i; i < size; ++i) {
            if (nodes & only(i) == 0 || !isAwaited(i)) continue;
            Address.functionCall(address(rounds), callOf(i));
        }
    }

    /// Makes the phase due: supplies the seed, or warps past the deadline if messages are missing.
    function makePhaseDue() public {
        Header memory now_ = header();
        if (now_.phase == Phase.Requested) {
            vm.roll(block.number + 2);
            vm.setBlockhash(now_.seedBlock, seed);
        }
        if (now_.phase == Phase.Opening) {
            delete opened;
            for (uint256 i; i < size; ++i) {
                if (seat(i).adapterDigest != 0) opened.push(i);
            }
        }
        if (!rounds.isDue(task)) vm.warp(now_.deadline + 1);
    }

    /// Plays one phase in which only `nodes` respond.
    function step(uint256 nodes) public returns (Phase) {
        sendMessages(nodes);
        makePhaseDue();
        return rounds.advance(task);
    }

    /// Plays the open round, or a new one, until `target` or its close; all nodes respond.
    function playTo(Phase target) public {
        if (!isOpen()) request();
        while (phase() < target) step(ALL);
    }

    function play() public {
        playTo(Phase.Final);
    }

    /// Plays a whole round, with one phase in which only `nodes` respond.
    function playWith(Phase thin, uint256 nodes) external {
        playTo(thin);
        if (step(nodes) < Phase.Final) play();
    }

    /// Attests for each of `nodes` that the phase is waiting for.
    function attestAll(uint256 nodes, bytes32 aggregate, int32 value) external {
        for (uint256 i; i < size; ++i) {
            if (nodes & only(i) != 0 && isAwaited(i)) attest(i, aggregate, value);
        }
    }

    function attest(uint256 i, bytes32 aggregate, int32 value) public {
        Attestation memory message = Attestation(node(i), task, round(), context(), aggregate, value);
        rounds.attest(message, sign(i + 1, digest(message)));
    }

    // -------------------------------------------------------------------------------------------------------- messages

    function approval(uint256 i) public view returns (Approval memory) {
        bytes32 termsDigest = keccak256(abi.encode(tasks.termsOf(task)));
        return
            Approval(
                node(i), task, termsDigest, "policy", Nonces(address(tasks)).nonces(node(i)), uint64(block.timestamp)
            );
    }

    function opening(uint256 i) public view returns (Opening memory) {
        return Opening(node(i), task, round(), context(), keccak256(abi.encode(i, round())), keccak256("report"));
    }

    function proposal(Opening memory m) public view returns (Proposal memory) {
        bytes32 seal = keccak256(abi.encode(m.node, header().parentDigest, m.adapterDigest, m.reportDigest));
        return Proposal(m.node, m.task, m.round, m.context, seal);
    }

    function reveal(uint256 i) public view returns (Reveal memory) {
        int32[] memory scores = new int32[](opened.length);
        for (uint256 p; p < scores.length; ++p) {
            scores[p] = int32(_defaultScore(opened[p]) + bias[i][opened[p]]);
        }
        return Reveal(node(i), task, round(), context(), scores, keccak256(abi.encode("salt", i)));
    }

    function commit(Reveal memory m) public pure returns (Commit memory) {
        bytes32 scoresHash = keccak256(abi.encodePacked(m.scores));
        bytes32 commitment = keccak256(abi.encode(m.task, m.round, m.context, m.node, scoresHash, m.salt));
        return Commit(m.node, m.task, m.round, m.context, commitment);
    }

    /// Node i's default message of this phase, as a call of the rounds contract.
    function callOf(uint256 i) public view returns (bytes memory) {
        return callOf(i, phase(), sign(i + 1, digestOf(i)));
    }

    function callOf(uint256 i, Phase kind, bytes memory signature) public view returns (bytes memory) {
        if (kind == Phase.Training) return abi.encodeCall(IRounds.propose, (proposal(opening(i)), signature));
        if (kind == Phase.Opening) return abi.encodeCall(IRounds.open, (opening(i)));
        if (kind == Phase.Committing) return abi.encodeCall(IRounds.commit, (commit(reveal(i)), signature));
        if (kind == Phase.Revealing) return abi.encodeCall(IRounds.reveal, (reveal(i)));
        return abi.encodeCall(IRounds.attest, (_attestation(i), signature));
    }

    /// The digest that node i signs in this phase.
    function digestOf(uint256 i) public view returns (bytes32) {
        Phase kind = phase();
        if (kind == Phase.Training) return digest(proposal(opening(i)));
        if (kind == Phase.Committing) return commitDigest(commit(reveal(i)));
        return kind == Phase.Attesting ? digest(_attestation(i)) : bytes32(0);
    }

    function sendAs(address sender, bytes calldata call) external {
        vm.prank(sender);
        Address.functionCall(address(rounds), call);
    }

    function sendApproval(Approval memory m) public {
        tasks.approve(m, sign(_keyOf(m.node), digest(m)));
    }

    function sendProposal(Proposal memory m) public {
        rounds.propose(m, sign(_keyOf(m.node), digest(m)));
    }

    function sendCommit(Commit memory m) public {
        rounds.commit(m, sign(_keyOf(m.node), commitDigest(m)));
    }

    function digest(Rotation memory m) public view returns (bytes32) {
        string memory kind = "Rotation(address node,address signer,uint256 nonce,uint64 expiry)";
        return typed(address(registry), kind, abi.encode(m));
    }

    function digest(Approval memory m) public view returns (bytes32) {
        string memory kind =
            "Approval(address node,uint64 task,bytes32 termsDigest,bytes32 policyDigest,uint256 nonce,uint64 expiry)";
        return typed(address(tasks), kind, abi.encode(m));
    }

    function digest(Revocation memory m) public view returns (bytes32) {
        return typed(address(tasks), "Revocation(address node,uint64 task,uint256 nonce,uint64 expiry)", abi.encode(m));
    }

    function digest(Proposal memory m) public view returns (bytes32) {
        string memory kind = "Proposal(address node,uint64 task,uint32 round,bytes16 context,bytes32 seal)";
        return typed(address(rounds), kind, abi.encode(m));
    }

    function commitDigest(Commit memory m) public view returns (bytes32) {
        string memory kind = "Commit(address node,uint64 task,uint32 round,bytes16 context,bytes32 commitment)";
        return typed(address(rounds), kind, abi.encode(m));
    }

    function digest(Attestation memory m) public view returns (bytes32) {
        string memory kind =
            "Attestation(address node,uint64 task,uint32 round,bytes16 context,bytes32 aggregateDigest,int32 score)";
        return typed(address(rounds), kind, abi.encode(m));
    }

    /// The EIP-712 digest of a struct with static fields.
    function typed(address verifier, string memory kind, bytes memory fields) public view returns (bytes32) {
        bytes32 domainType =
            keccak256("EIP712Domain(string name,string version,uint256 chainId,address verifyingContract)");
        bytes memory domain = abi.encode(domainType, keccak256("Collegium"), keccak256("5"), block.chainid, verifier);
        bytes32 structHash = keccak256(abi.encodePacked(keccak256(bytes(kind)), fields));
        return keccak256(abi.encodePacked(hex"1901", keccak256(domain), structHash));
    }

    // --------------------------------------------------------------------------------------------------------- reading

    function round() public view returns (uint32 number) {
        (number,) = rounds.progressOf(task);
    }

    function isOpen() public view returns (bool) {
        (uint32 requested, uint32 closed) = rounds.progressOf(task);
        return requested != closed;
    }

    function header() public view returns (Header memory) {
        return rounds.headerOf(task, round());
    }

    function phase() public view returns (Phase) {
        return header().phase;
    }

    function context() public view returns (bytes16) {
        return header().context;
    }

    function deadline() external view returns (uint64) {
        return header().deadline;
    }

    function seat(uint256 i) public view returns (Participant memory) {
        return rounds.participantOf(task, round(), node(i));
    }

    function isAwaited(uint256 i) public view returns (bool) {
        Participant memory its = seat(i);
        if (its.proposerRank == 0 && its.voterRank == 0) return false;
        Phase kind = phase();
        if (kind == Phase.Training) return its.proposerRank != 0 && its.seal == 0;
        if (kind == Phase.Opening) return its.seal != 0 && its.adapterDigest == 0;
        if (kind == Phase.Committing) return its.voterRank != 0 && its.commitment == 0;
        if (kind == Phase.Revealing) return its.commitment != 0 && !its.hasRevealed;
        return kind == Phase.Attesting && its.voterRank != 0 && its.attestedDigest == 0;
    }

    /// The first node that the phase does not wait for.
    function idle() external view returns (uint256 i) {
        while (isAwaited(i)) ++i;
    }

    /// The nodes that a request would seat.
    function nextSeats() external view returns (uint256 nodes) {
        address[] memory seats = lens.seatsOf(task);
        for (uint256 i; i < seats.length; ++i) {
            vm.assertTrue(i == 0 || seats[i - 1] < seats[i]);
            nodes |= only(_keyOf(seats[i]) - 1);
        }
    }

    /// The nodes that have this fault.
    function nodesWithFault(Fault fault) public view returns (uint256 nodes) {
        Results memory results = rounds.resultsOf(task, round());
        for (uint256 i; i < results.nodes.length; ++i) {
            if (results.faults[i] == fault) nodes |= only(_keyOf(results.nodes[i]) - 1);
        }
    }

    /// The drawn proposers.
    function proposers() external view returns (uint256 nodes) {
        for (uint256 i; i < size; ++i) {
            if (seat(i).proposerRank != 0) nodes |= only(i);
        }
    }

    /// The nodes whose proposal is Accepted.
    function accepted() external view returns (uint256 nodes) {
        for (uint256 i; i < size; ++i) {
            if (seat(i).standing == Standing.Accepted) nodes |= only(i);
        }
    }

    function points(uint256 i) external view returns (int256) {
        return rounds.pointsOf(task, uint64(i + 1));
    }

    function _attestation(uint256 i) private view returns (Attestation memory) {
        return Attestation(node(i), task, round(), context(), AGGREGATE, 100_000);
    }

    function _defaultScore(uint256 proposer) private pure returns (int256) {
        return 100_000 * int256(proposer % 64 + 1);
    }

    function _keyOf(address account) private pure returns (uint256) {
        return uint160(account) - uint160(node(0)) + 1;
    }
}
