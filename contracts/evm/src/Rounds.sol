// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {EIP712} from "@openzeppelin/contracts/utils/cryptography/EIP712.sol";
import {Math} from "@openzeppelin/contracts/utils/math/Math.sol";

import "./Errors.sol" as Errors;
import {Governed} from "./Governed.sol";
import {IRandomness} from "./interfaces/IRandomness.sol";
import {IRegistry} from "./interfaces/IRegistry.sol";
import {IRounds} from "./interfaces/IRounds.sol";
import {ITasks} from "./interfaces/ITasks.sol";
import {Rules} from "./libraries/Rules.sol";
import {Seating} from "./libraries/Seating.sol";
import {Settlement} from "./libraries/Settlement.sol";
import {Signatures} from "./libraries/Signatures.sol";
import "./Messages.sol";
import {Header, Results, Round, RoundState, Seat, Series} from "./RoundState.sol";
import "./Types.sol";

/// The round machine: it takes messages and moves through the phases. What follows from them is `Settlement`'s to say.
contract Rounds is IRounds, Governed, EIP712("Collegium", "2") {
    /// @inheritdoc IRounds
    IRegistry public immutable registry;
    /// @inheritdoc IRounds
    ITasks public immutable tasks;
    /// @inheritdoc IRounds
    IRandomness public immutable randomness;

    mapping(uint64 task => Series) private _series;

    constructor(IRegistry registry_, ITasks tasks_, IRandomness randomness_) Governed(registry_.council()) {
        if (tasks_.rounds() != address(this)) revert Errors.WrongWiring();
        if (address(tasks_.registry()) != address(registry_)) revert Errors.WrongWiring();
        registry = registry_;
        tasks = tasks_;
        randomness = randomness_;
    }

    // --------------------------------------------------------------------------------------------------------- machine

    /// @inheritdoc IRounds
    function requestRound(uint64 task) external returns (uint32 number) {
        Series storage series = _series[task];
        Terms memory terms = tasks.termsOf(task);
        uint256[] memory seats = _requireSeats(task, terms);
        bytes32 parentDigest = series.requested == 0 ? terms.genesisDigest : parentOf(task);

        number = ++series.requested;
        if (number == 1) _copyTerms(series, terms);
        Header storage header = series.rounds[number].header;
        header.phase = Phase.Requested;
        header.deadline = uint40(block.timestamp + terms.trainingSeconds);
        // The requester cannot know the hash of the next block.
        header.seedBlock = uint40(block.number + 1);
        header.parentDigest = parentDigest;
        Seating.freeze(series, seats);

        emit RoundRequested(task, number, parentDigest, header.seedBlock, header.deadline, Seating.nodesOf(seats));
    }

    /// @inheritdoc IRounds
    function advance(uint64 task) external returns (Phase) {
        Series storage series = _series[task];
        if (series.requested == series.closed) revert Errors.NoOpenRound();
        Header storage header = series.latest().header;
        if (!_isDue(series.latest())) revert Errors.NotDue();

        (Phase next, uint256 durationSeconds) = _endPhase(task, series, header);
        if (next < Phase.Final) {
            header.phase = next;
            header.deadline = uint40(block.timestamp + durationSeconds);
            emit PhaseChanged(task, series.requested, next, header.context, header.deadline);
        } else {
            header.hasRunOut = true;
            _close(task, series, next);
            tasks.countRound(task, next != Phase.Aborted);
        }
        return next;
    }

    /// @inheritdoc IRounds
    function abort(uint64 task) external {
        if (msg.sender != address(tasks)) revert Errors.OnlyTasks();
        Series storage series = _series[task];

        if (series.requested != series.closed) _close(task, series, Phase.Aborted);
    }

    /// @inheritdoc IRounds
    function voidRound(uint64 task, uint32 round) external onlyCouncil {
        Header storage header = _series[task].rounds[round].header;
        if (header.phase != Phase.Final) revert Errors.WrongPhase(header.phase);
        if (header.isVoided) revert Errors.AlreadyVoided();
        uint64 appealUntil = header.closedAt + tasks.termsOf(task).appealSeconds;
        if (block.timestamp >= appealUntil) revert Errors.AppealOver(appealUntil);

        header.isVoided = true;
        Settlement.credit(_series[task], round, registry);

        emit RoundVoided(task, round);
    }

    // -------------------------------------------------------------------------------------------------------- messages

    /// @inheritdoc IRounds
    function propose(Proposal calldata proposal, bytes calldata signature) external {
        Round storage round = _roundIn(Phase.Training, proposal.task, proposal.round, proposal.context);
        if (proposal.seal == 0) revert Errors.ZeroDigest();
        Seat storage seat = round.seats[proposal.node];
        if (seat.proposerRank == 0) revert Errors.NotDrawn(proposal.node);
        if (seat.proposal != 0) revert Errors.AlreadySent(proposal.node);
        _requireSigned(proposal.node, keccak256(abi.encode(PROPOSAL_TYPEHASH, proposal)), signature);

        seat.proposal = proposal.seal;
        ++round.header.seals;

        emit Proposed(proposal.task, proposal.round, proposal.node, proposal.seal, signature);
    }

    /// @inheritdoc IRounds
    function open(Opening calldata opening) external {
        Round storage round = _roundIn(Phase.Opening, opening.task, opening.round, opening.context);
        Seat storage seat = round.seats[opening.node];
        bytes32 parentDigest = round.header.parentDigest;
        if (seat.proposal == 0) revert Errors.NotSealed(opening.node);
        if (seat.hasOpened) revert Errors.AlreadySent(opening.node);
        if (sealOf(opening, parentDigest) != seat.proposal) revert Errors.WrongSeal(seat.proposal);
        if (opening.adapterDigest == 0) revert Errors.ZeroDigest();
        if (opening.adapterDigest == parentDigest) revert Errors.RepeatsParent();

        seat.proposal = opening.adapterDigest;
        seat.hasOpened = true;
        ++round.header.openings;

        emit Opened(opening.task, opening.round, opening.node, opening.adapterDigest, opening.reportDigest);
    }

    /// @inheritdoc IRounds
    function commit(Commit calldata message, bytes calldata signature) external {
        Round storage round = _roundIn(Phase.Committing, message.task, message.round, message.context);
        if (message.commitment == 0) revert Errors.ZeroDigest();
        Seat storage seat = _voter(round, message.node);
        if (seat.ballot[0] != 0) revert Errors.AlreadySent(message.node);
        _requireSigned(message.node, keccak256(abi.encode(COMMIT_TYPEHASH, message)), signature);

        seat.ballot[0] = message.commitment;
        ++round.header.commits;

        emit Committed(message.task, message.round, message.node, message.commitment, signature);
    }

    /// @inheritdoc IRounds
    function reveal(Reveal calldata message) external {
        Round storage round = _roundIn(Phase.Revealing, message.task, message.round, message.context);
        Seat storage seat = _voter(round, message.node);
        if (seat.hasRevealed) revert Errors.AlreadySent(message.node);
        if (seat.ballot[0] == 0) revert Errors.NotCommitted(message.node);
        if (commitmentOf(message) != seat.ballot[0]) revert Errors.WrongCommitment(seat.ballot[0]);
        int32[] calldata scores = message.scores;
        if (scores.length != round.header.openings) revert Errors.WrongScoreCount(round.header.openings);
        for (uint256 i; i < scores.length; ++i) {
            int32 score = scores[i];
            if (score != BROKEN_SCORE && score != UNAVAILABLE_SCORE) _requireInRange(score);
        }

        RoundState.writeScores(seat.ballot, scores);
        seat.hasRevealed = true;

        emit Revealed(message.task, message.round, message.node, scores, message.salt);
    }

    /// @inheritdoc IRounds
    function attest(Attestation calldata attestation, bytes calldata signature) external {
        Round storage round = _roundIn(Phase.Attesting, attestation.task, attestation.round, attestation.context);
        bytes32 digest = attestation.aggregateDigest;
        if (digest == 0) revert Errors.ZeroDigest();
        _requireInRange(attestation.score);
        Seat storage seat = _voter(round, attestation.node);
        if (seat.aggregateKey != 0) revert Errors.AlreadySent(attestation.node);
        _requireSigned(attestation.node, keccak256(abi.encode(ATTESTATION_TYPEHASH, attestation)), signature);

        bytes32 first = round.aggregates[1];
        seat.aggregateKey = first == 0 || first == digest ? 1 : seat.voterRank + 1;
        seat.attestedMicronats = int24(attestation.score);
        if (first != digest) round.aggregates[seat.aggregateKey] = digest;

        emit Attested(attestation.task, attestation.round, attestation.node, digest, attestation.score, signature);
    }

    /// @inheritdoc IRounds
    function relay(bytes[] calldata messages) external {
        for (uint256 i; i < messages.length; ++i) {
            bytes4 selector = bytes4(messages[i]);
            bool isRelayable = selector == this.propose.selector || selector == this.open.selector
                || selector == this.commit.selector || selector == this.reveal.selector
                || selector == this.attest.selector;
            if (!isRelayable) revert Errors.NotRelayable(selector);
            (bool taken, bytes memory reason) = address(this).call(messages[i]);
            if (!taken) emit RelaySkipped(i, keccak256(messages[i]), bytes4(reason));
        }
    }

    // ----------------------------------------------------------------------------------------------------------- views

    /// @inheritdoc IRounds
    function isDue(uint64 task) external view returns (bool) {
        Series storage series = _series[task];
        return series.requested != series.closed && _isDue(series.latest());
    }

    /// @inheritdoc IRounds
    function pointsOf(uint64 task, uint64 group) external view returns (int64) {
        return _series[task].balanceOf(group);
    }

    /// @inheritdoc IRounds
    function earnedOf(uint64 task) external view returns (uint64) {
        return uint32(_series[task].earned);
    }

    /// @inheritdoc IRounds
    function progressOf(uint64 task) external view returns (uint32 requested, uint32 closed) {
        return (_series[task].requested, _series[task].closed);
    }

    /// @inheritdoc IRounds
    function parentOf(uint64 task) public view returns (bytes32) {
        Round storage round = _series[task].latest();
        if (round.header.phase == Phase.None) return tasks.termsOf(task).genesisDigest;
        uint8 key = round.header.aggregateKey;
        return key == 0 ? round.header.parentDigest : round.aggregates[key];
    }

    /// @inheritdoc IRounds
    function nextSeatsOf(uint64 task) external view returns (address[] memory) {
        uint256[] memory eligible = Seating.eligible(tasks, task, tasks.termsOf(task));
        return Seating.nodesOf(Seating.onePerGroup(eligible, _series[task].requested + 1));
    }

    /// @inheritdoc IRounds
    function seatsOf(uint64 task, uint32 round) external view returns (address[] memory nodes) {
        nodes = new address[](_series[task].rounds[round].header.seatCount);
        for (uint256 i; i < nodes.length; ++i) {
            nodes[i] = registry.nodeAt(_series[task].rounds[round].seated[i]);
        }
    }

    /// @inheritdoc IRounds
    function resultsOf(uint64 task, uint32 round) external view returns (Results memory) {
        return Settlement.resultsOf(_series[task].rounds[round]);
    }

    /// @inheritdoc IRounds
    function headerOf(uint64 task, uint32 number) external view returns (Header memory, bytes32) {
        Round storage round = _series[task].rounds[number];
        return (round.header, round.aggregates[round.header.aggregateKey]);
    }

    /// @inheritdoc IRounds
    function seatOf(uint64 task, uint32 number, address node) external view returns (Seat memory, bytes32) {
        Round storage round = _series[task].rounds[number];
        return (round.seats[node], round.aggregates[round.seats[node].aggregateKey]);
    }

    // ----------------------------------------------------------------------------------------------------------- steps

    /// The bounds of the terms let each fit.
    function _copyTerms(Series storage series, Terms memory terms) private {
        series.proposers = terms.proposers;
        series.voters = terms.voters;
        series.toleranceMicronats = uint24(terms.toleranceMicronats);
        series.trainingSeconds = uint24(terms.trainingSeconds);
        series.committingSeconds = uint24(terms.committingSeconds);
        series.revealingSeconds = uint24(terms.revealingSeconds);
        series.attestingSeconds = uint24(terms.attestingSeconds);
    }

    /// Fixes what the phase has brought, and says what follows for how many seconds.
    function _endPhase(uint64 task, Series storage series, Header storage header) private returns (Phase, uint256) {
        Phase phase = header.phase;
        if (phase == Phase.Requested && block.timestamp <= header.deadline) {
            (SeedStatus status, bytes32 seed) = randomness.seedOf(header.seedBlock);
            if (status != SeedStatus.Ready) return (Phase.Aborted, 0);
            header.seed = seed;
            header.proposers = uint8(Math.min(series.proposers, header.seatCount));
            header.voters = uint8(Math.min(series.voters, header.seatCount));
            Settlement.draw(series.latest(), task, series.requested, registry);
            return (Phase.Training, series.trainingSeconds);
        }
        if (phase == Phase.Training && header.seals != 0) return (Phase.Opening, series.revealingSeconds);
        if (phase == Phase.Opening && header.openings != 0) {
            Settlement.fixProposals(series.latest());
            return (Phase.Committing, series.committingSeconds);
        }
        if (phase < Phase.Committing) return (Phase.Aborted, 0);
        if (phase == Phase.Attesting) return (Settlement.decide(series.latest()), 0);

        uint256 answers = phase == Phase.Committing ? header.commits : series.latest().answersIn(phase);
        if (!Rules.isMost(answers, header.voters)) return (Phase.Aborted, 0);
        if (phase == Phase.Committing) return (Phase.Revealing, series.revealingSeconds);
        return (Settlement.tally(series, task), series.attestingSeconds);
    }

    function _close(uint64 task, Series storage series, Phase outcome) private {
        uint32 number = ++series.closed;
        Round storage round = series.rounds[number];
        round.header.phase = outcome;
        round.header.deadline = 0;
        round.header.closedAt = uint40(block.timestamp);
        Results memory results = Settlement.credit(series, number, registry);

        emit PhaseChanged(task, number, outcome, round.header.context, 0);
        emit Settled(task, number, results.nodes, results.points, results.faults);
        emit RoundClosed(task, number, outcome, parentOf(task), uint64(block.timestamp));
    }

    // ---------------------------------------------------------------------------------------------------------- checks

    /// The seats of the next round, if the sender may request it now.
    function _requireSeats(uint64 task, Terms memory terms) private view returns (uint256[] memory seats) {
        Series storage series = _series[task];
        TaskStatus memory status = tasks.statusOf(task);
        if (status.endedAt != 0) revert Errors.TaskOver(task);
        if (status.isPaused) revert Errors.TaskPaused(task);
        if (series.requested != series.closed) revert Errors.RoundOpen(series.requested);
        if (block.timestamp < terms.notBefore) revert Errors.TooEarly(terms.notBefore);
        uint256[] memory eligible = Seating.eligible(tasks, task, terms);
        if (!Seating.mayRequest(registry, eligible, msg.sender)) revert Errors.MayNotRequest(msg.sender);
        seats = Seating.onePerGroup(eligible, series.requested + 1);
        if (seats.length < terms.minSeats) revert Errors.NotEnoughSeats(seats.length, terms.minSeats);
    }

    function _isDue(Round storage round) private view returns (bool) {
        Header storage header = round.header;
        if (block.timestamp > header.deadline) return true;
        Phase phase = header.phase;
        if (phase == Phase.Training) return header.seals == header.proposers;
        if (phase == Phase.Opening) return header.openings == header.seals;
        if (phase == Phase.Committing) return header.commits == header.voters;
        if (phase == Phase.Revealing) return round.answersIn(phase) == header.commits;
        if (phase == Phase.Attesting) return round.answersIn(phase) == header.voters;
        (SeedStatus status,) = randomness.seedOf(header.seedBlock);
        return status != SeedStatus.Pending;
    }

    /// The round, if it takes a message of this phase and context now.
    function _roundIn(Phase phase, uint64 task, uint32 number, bytes16 context) private view returns (Round storage) {
        Round storage round = _series[task].rounds[number];
        if (round.header.phase != phase) revert Errors.WrongPhase(round.header.phase);
        if (block.timestamp > round.header.deadline) revert Errors.DeadlinePassed(round.header.deadline);
        if (round.header.context != context) revert Errors.WrongContext(round.header.context);
        return round;
    }

    function _voter(Round storage round, address node) private view returns (Seat storage seat) {
        seat = round.seats[node];
        if (seat.voterRank == 0) revert Errors.NotDrawn(node);
    }

    function _requireInRange(int32 score) private pure {
        if (score < -SCORE_LIMIT_MICRONATS || score > SCORE_LIMIT_MICRONATS) revert Errors.ScoreOutOfRange(score);
    }

    function _requireSigned(address node, bytes32 hash, bytes calldata signature) private view {
        address signer = registry.signerOf(node);
        if (!Signatures.isBy(signer, _hashTypedDataV4(hash), signature)) revert Errors.WrongSignature(signer);
    }
}
