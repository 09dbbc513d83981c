// SPDX-License-Identifier: Apache-2.0
pragma solidity ^0.8.30;

import {EIP712} from "@openzeppelin/contracts/utils/cryptography/EIP712.sol";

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
import {Header, Participant, Results, Round, RoundTerms, Seat, Series} from "./RoundState.sol";
import "./Types.sol";

/// @title Rounds
/// @notice The state machine of a round: it accepts the nodes' messages and moves through the phases.
/// @dev `Seating` chooses the seats. `Settlement` computes the draw, the tally, the points and the faults.
contract Rounds is IRounds, Governed, EIP712("Collegium", "5") {
    /// @inheritdoc IRounds
    IRegistry public immutable registry;
    /// @inheritdoc IRounds
    ITasks public immutable tasks;
    /// @inheritdoc IRounds
    IRandomness public immutable randomness;

    mapping(uint64 task => Series) private _series;

    /// @notice Connects the contract to the others of its deployment.
    /// @param registry_ The registry of nodes. Its council governs this contract too.
    /// @param tasks_ The tasks contract. It must name this contract and the same registry.
    /// @param randomness_ The source of the seeds.
    constructor(IRegistry registry_, ITasks tasks_, IRandomness randomness_) Governed(registry_.council()) {
        if (tasks_.rounds() != address(this)) revert Errors.ContractMismatch();
        if (address(tasks_.registry()) != address(registry_)) revert Errors.ContractMismatch();
        registry = registry_;
        tasks = tasks_;
        randomness = randomness_;
    }

    // ------------------------------------------------------------------------------------------------------- lifecycle

    /// @inheritdoc IRounds
    function requestRound(uint64 task) external returns (uint32 number) {
        Series storage series = _series[task];
        Terms memory terms = tasks.termsOf(task);
        TaskStatus memory status = tasks.statusOf(task);
        if (status.endedAt != 0) revert Errors.TaskOver(task);
        if (status.isPaused) revert Errors.TaskPaused(task);
        if (_hasOpenRound(series)) revert Errors.RoundOpen(series.requested);
        if (block.timestamp < terms.notBefore) revert Errors.TooEarly(terms.notBefore);

        number = series.requested + 1;
        NodeView[] memory eligible = Seating.eligibleNodes(registry, tasks, task, terms);
        if (!Seating.mayRequest(registry, eligible, msg.sender)) revert Errors.MayNotRequest(msg.sender);
        // The first networks to approve must not start without the others.
        uint64 enrolmentEnd = status.createdAt + terms.enrolmentSeconds;
        if (number == 1 && block.timestamp < enrolmentEnd && msg.sender != registry.helper()) {
            revert Errors.TooEarly(enrolmentEnd);
        }
        NodeView[] memory seated = Seating.onePerGroup(eligible, number);
        if (seated.length < terms.minSeats) revert Errors.NotEnoughSeats(seated.length, terms.minSeats);

        if (number == 1) {
            series.terms = _roundTerms(terms);
            series.parentDigest = terms.initialAdapterDigest;
        }
        Round storage round = series.rounds[number];
        Header storage header = round.header;
        header.parentDigest = series.parentDigest;
        header.phase = Phase.Requested;
        header.deadline = uint64(block.timestamp) + _durationSeconds(Phase.Requested, series.terms);
        // The requester cannot know the hash of the next block.
        header.seedBlock = uint64(block.number + 1);
        for (uint256 i; i < seated.length; ++i) {
            round.seats.push(Seat({node: seated[i].node, group: seated[i].group}));
        }
        series.requested = number;

        emit RoundRequested(
            task, number, header.parentDigest, header.seedBlock, header.deadline, Seating.accounts(seated)
        );
    }

    /// @inheritdoc IRounds
    function advance(uint64 task) external returns (Phase next) {
        Series storage series = _series[task];
        if (!_hasOpenRound(series)) revert Errors.NoOpenRound();
        if (!_isDue(series.rounds[series.requested].header)) revert Errors.NotDue();

        return _advance(series, task);
    }

    /// @inheritdoc IRounds
    function announceEarlyEnd(uint64 task, uint32 number, Phase phase) external {
        _requireHelper();
        Round storage round = _requireOpenPhase(phase, task, number);
        if (round.earliestEnds[phase] != 0) revert Errors.AlreadyAnnounced();

        uint64 earliestEnd = uint64(block.timestamp) + GRACE_SECONDS;
        round.earliestEnds[phase] = earliestEnd;

        emit EarlyEndAnnounced(task, number, phase, earliestEnd);
    }

    /// @inheritdoc IRounds
    function keepDeadline(uint64 task, uint32 number, Phase phase, address node) external {
        if (msg.sender != node && msg.sender != registry.signerOf(node)) revert Errors.OnlyNode(node);

        Settlement.keepDeadline(_requireOpenPhase(phase, task, number), task, number, node);
    }

    /// @inheritdoc IRounds
    function endPhaseEarly(uint64 task, uint32 number, Phase phase) external returns (Phase next) {
        _requireHelper();
        Round storage round = _requireOpenPhase(phase, task, number);
        uint64 earliestEnd = round.earliestEnds[phase];
        if (earliestEnd == 0) revert Errors.NotAnnounced();
        if (block.timestamp < earliestEnd) revert Errors.TooEarly(earliestEnd);
        uint256 remaining = round.seats.length - _countAbsent(round.header);
        uint256 minSeats = tasks.termsOf(task).minSeats;
        if (remaining < minSeats) revert Errors.NotEnoughSeats(remaining, minSeats);

        round.endedEarly[phase] = true;
        emit PhaseEndedEarly(task, number, phase);

        next = _advance(_series[task], task);
        // The round needs the missing messages, so their senders keep their time, and are at fault if they miss it.
        if (next == Phase.Aborted) revert Errors.WouldAbort();
    }

    /// @inheritdoc IRounds
    function abort(uint64 task) external {
        if (msg.sender != address(tasks)) revert Errors.OnlyTasks();

        if (_hasOpenRound(_series[task])) _close(task, Phase.Aborted);
    }

    /// @inheritdoc IRounds
    function voidRound(uint64 task, uint32 round) external onlyCouncil {
        Series storage series = _series[task];
        Header storage header = series.rounds[round].header;
        if (header.phase != Phase.Final && header.phase != Phase.Rejected) revert Errors.WrongPhase(header.phase);
        if (header.isVoided) revert Errors.AlreadyVoided();
        uint64 appealUntil = header.closedAt + tasks.termsOf(task).appealSeconds;
        if (block.timestamp >= appealUntil) revert Errors.AppealOver(appealUntil);

        Settlement.voidFrom(series, task, round);
        if (_hasOpenRound(series)) _close(task, Phase.Aborted);

        tasks.recordVoiding(task);
    }

    /// @inheritdoc IRounds
    function withholdPoints(uint64 task, uint64 group, bool isWithheld, string calldata reason) external onlyCouncil {
        uint64 endedAt = tasks.statusOf(task).endedAt;
        uint64 appealUntil = endedAt + tasks.termsOf(task).appealSeconds;
        if (endedAt != 0 && block.timestamp >= appealUntil) revert Errors.AppealOver(appealUntil);

        Settlement.withhold(_series[task], task, group, isWithheld, reason);
    }

    // -------------------------------------------------------------------------------------------------------- messages

    /// @inheritdoc IRounds
    function propose(Proposal calldata proposal, bytes calldata signature) external {
        Round storage round = _requirePhase(Phase.Training, proposal.task, proposal.round, proposal.context);
        Participant storage proposer = round.participants[proposal.node];
        if (proposal.seal == 0) revert Errors.ZeroDigest();
        if (proposer.proposerRank == 0) revert Errors.NotDrawn(proposal.node);
        if (proposer.seal != 0) revert Errors.AlreadySent(proposal.node);
        _requireSigned(proposal.node, keccak256(abi.encode(PROPOSAL_TYPEHASH, proposal)), signature);

        proposer.seal = proposal.seal;
        ++round.header.seals;

        emit Proposed(proposal.task, proposal.round, proposal.node, proposal.seal, signature);
    }

    /// @inheritdoc IRounds
    function open(Opening calldata opening) external {
        Round storage round = _requirePhase(Phase.Opening, opening.task, opening.round, opening.context);
        Participant storage proposer = round.participants[opening.node];
        bytes32 parentDigest = round.header.parentDigest;
        if (proposer.seal == 0) revert Errors.NotSealed(opening.node);
        if (proposer.adapterDigest != 0) revert Errors.AlreadySent(opening.node);
        if (sealOf(opening, parentDigest) != proposer.seal) revert Errors.WrongSeal(proposer.seal);
        if (opening.adapterDigest == 0) revert Errors.ZeroDigest();
        if (opening.adapterDigest == parentDigest) revert Errors.RepeatsParent();

        proposer.adapterDigest = opening.adapterDigest;
        ++round.header.openings;

        emit Opened(opening.task, opening.round, opening.node, opening.adapterDigest, opening.reportDigest);
    }

    /// @inheritdoc IRounds
    function commit(Commit calldata message, bytes calldata signature) external {
        Round storage round = _requirePhase(Phase.Committing, message.task, message.round, message.context);
        Participant storage voter = round.participants[message.node];
        if (message.commitment == 0) revert Errors.ZeroDigest();
        if (voter.voterRank == 0) revert Errors.NotDrawn(message.node);
        if (voter.commitment != 0) revert Errors.AlreadySent(message.node);
        _requireSigned(message.node, keccak256(abi.encode(COMMIT_TYPEHASH, message)), signature);

        voter.commitment = message.commitment;
        ++round.header.commits;

        emit Committed(message.task, message.round, message.node, message.commitment, signature);
    }

    /// @inheritdoc IRounds
    function reveal(Reveal calldata message) external {
        Round storage round = _requirePhase(Phase.Revealing, message.task, message.round, message.context);
        Participant storage voter = round.participants[message.node];
        int32[] calldata scores = message.scores;
        if (voter.voterRank == 0) revert Errors.NotDrawn(message.node);
        if (voter.hasRevealed) revert Errors.AlreadySent(message.node);
        if (voter.commitment == 0) revert Errors.NotCommitted(message.node);
        if (commitmentOf(message) != voter.commitment) revert Errors.WrongCommitment(voter.commitment);
        if (scores.length != round.header.openings) revert Errors.WrongScoreCount(round.header.openings);

        for (uint256 i; i < scores.length; ++i) {
            int32 score = scores[i];
            if (score != BROKEN_SCORE && score != UNAVAILABLE_SCORE) _requireInRange(score);
            voter.scores[i] = score;
        }
        voter.hasRevealed = true;
        ++round.header.reveals;

        emit Revealed(message.task, message.round, message.node, scores, message.salt);
    }

    /// @inheritdoc IRounds
    function attest(Attestation calldata attestation, bytes calldata signature) external {
        Round storage round = _requirePhase(Phase.Attesting, attestation.task, attestation.round, attestation.context);
        Participant storage voter = round.participants[attestation.node];
        bytes32 digest = attestation.aggregateDigest;
        if (digest == 0) revert Errors.ZeroDigest();
        _requireInRange(attestation.score);
        if (voter.voterRank == 0) revert Errors.NotDrawn(attestation.node);
        if (voter.attestedDigest != 0) revert Errors.AlreadySent(attestation.node);
        _requireSigned(attestation.node, keccak256(abi.encode(ATTESTATION_TYPEHASH, attestation)), signature);

        voter.attestedDigest = digest;
        voter.attestedMicronats = attestation.score;
        ++round.header.attestations;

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

            (bool success, bytes memory reason) = address(this).call(messages[i]);
            if (!success) emit RelaySkipped(i, keccak256(messages[i]), bytes4(reason));
        }
    }

    // ----------------------------------------------------------------------------------------------------------- views

    /// @inheritdoc IRounds
    function isDue(uint64 task) external view returns (bool) {
        Series storage series = _series[task];
        return _hasOpenRound(series) && _isDue(series.rounds[series.requested].header);
    }

    /// @inheritdoc IRounds
    function earliestEndOf(uint64 task) external view returns (uint64) {
        Round storage round = _series[task].rounds[_series[task].requested];
        return round.earliestEnds[round.header.phase];
    }

    /// @inheritdoc IRounds
    function pointsOf(uint64 task, uint64 group) external view returns (int64) {
        Series storage series = _series[task];
        return series.isWithheld[group] ? int64(0) : series.balances[group];
    }

    /// @inheritdoc IRounds
    function earnedOf(uint64 task) external view returns (uint64) {
        return _series[task].earned;
    }

    /// @inheritdoc IRounds
    function progressOf(uint64 task) external view returns (uint32 requested, uint32 closed) {
        return (_series[task].requested, _series[task].closed);
    }

    /// @inheritdoc IRounds
    function parentOf(uint64 task) external view returns (bytes32) {
        Series storage series = _series[task];
        return series.requested == 0 ? tasks.termsOf(task).initialAdapterDigest : series.parentDigest;
    }

    /// @inheritdoc IRounds
    function nextSeatsOf(uint64 task) external view returns (address[] memory) {
        NodeView[] memory eligible = Seating.eligibleNodes(registry, tasks, task, tasks.termsOf(task));
        return Seating.accounts(Seating.onePerGroup(eligible, _series[task].requested + 1));
    }

    /// @inheritdoc IRounds
    function seatsOf(uint64 task, uint32 round) external view returns (address[] memory nodes) {
        Seat[] storage seats = _series[task].rounds[round].seats;
        nodes = new address[](seats.length);
        for (uint256 i; i < nodes.length; ++i) {
            nodes[i] = seats[i].node;
        }
    }

    /// @inheritdoc IRounds
    function resultsOf(uint64 task, uint32 round) external view returns (Results memory) {
        return Settlement.listResults(_series[task].rounds[round]);
    }

    /// @inheritdoc IRounds
    function headerOf(uint64 task, uint32 round) external view returns (Header memory) {
        return _series[task].rounds[round].header;
    }

    /// @inheritdoc IRounds
    function participantOf(uint64 task, uint32 round, address node) external view returns (Participant memory) {
        return _series[task].rounds[round].participants[node];
    }

    // ----------------------------------------------------------------------------------------------------- transitions

    /// @dev Moves the task's open round to its next phase, which may close it.
    function _advance(Series storage series, uint64 task) private returns (Phase next) {
        uint32 number = series.requested;
        Round storage round = series.rounds[number];
        Header storage header = round.header;

        next = _endPhase(round, task, number, series.terms);

        if (next == Phase.Final || next == Phase.Rejected || next == Phase.Aborted) {
            // Someone who dislikes the draw could let the seed expire. Pausing denies them a second draw.
            bool mustPause = header.phase == Phase.Requested;
            if (next == Phase.Final) series.parentDigest = header.aggregateDigest;
            if (next != Phase.Aborted) Settlement.creditPoints(series, round, registry);
            Settlement.recordFaults(round);
            _close(task, next);

            tasks.countRound(task, next != Phase.Aborted, header.isStagnant, mustPause);
        } else {
            header.phase = next;
            header.deadline = uint64(block.timestamp) + _durationSeconds(next, series.terms);

            emit PhaseChanged(task, number, next, header.context, header.deadline);
        }
    }

    /// @dev Stores the result of the current phase, and returns the next phase.
    function _endPhase(Round storage round, uint64 task, uint32 number, RoundTerms storage terms)
        private
        returns (Phase)
    {
        Header storage header = round.header;
        Phase phase = header.phase;

        if (phase == Phase.Requested) {
            (SeedStatus status, bytes32 seed) = randomness.seedOf(header.seedBlock);
            if (status != SeedStatus.Ready) return Phase.Aborted;
            header.seed = seed;
            Settlement.draw(round, task, number, terms.proposers, terms.voters);
            return Phase.Training;
        }
        if (phase == Phase.Attesting) return Settlement.decide(round, terms.minImprovementMicronats);

        if (!_hasQuorum(header, round.seats.length)) return Phase.Aborted;
        if (phase == Phase.Training) return Phase.Opening;
        if (phase == Phase.Opening) {
            Settlement.fixProposals(round);
            return Phase.Committing;
        }
        if (phase == Phase.Committing) return Phase.Revealing;
        return Settlement.tally(round, task, number, terms.toleranceMicronats);
    }

    /// @dev Closes the task's open round, with the points and faults that are stored for it.
    function _close(uint64 task, Phase outcome) private {
        Series storage series = _series[task];
        uint32 number = ++series.closed;
        Round storage round = series.rounds[number];
        round.header.phase = outcome;
        round.header.deadline = 0;
        round.header.closedAt = uint64(block.timestamp);
        Results memory results = Settlement.listResults(round);

        emit PhaseChanged(task, number, outcome, round.header.context, 0);
        emit Settled(task, number, results.nodes, results.points, results.faults);
        emit RoundClosed(task, number, outcome, series.parentDigest, uint64(block.timestamp));
    }

    /// @dev Returns whether the phase of an open round is past its deadline, or has nothing left to wait for.
    function _isDue(Header storage header) private view returns (bool) {
        if (block.timestamp > header.deadline) return true;

        Phase phase = header.phase;
        if (phase == Phase.Training) return header.seals == header.proposers;
        if (phase == Phase.Opening) return header.openings == header.seals;
        if (phase == Phase.Committing) return header.commits == header.voters;
        if (phase == Phase.Revealing) return header.reveals == header.commits;
        if (phase == Phase.Attesting) return header.attestations == header.voters;
        (SeedStatus status,) = randomness.seedOf(header.seedBlock);
        return status != SeedStatus.Pending;
    }

    /// @dev Returns how many of the nodes drawn for a phase from Training to Attesting have not sent its message.
    function _countAbsent(Header storage header) private view returns (uint256) {
        Phase phase = header.phase;
        if (phase == Phase.Training) return header.proposers - header.seals;
        if (phase == Phase.Opening) return header.proposers - header.openings;
        if (phase == Phase.Committing) return header.voters - header.commits;
        if (phase == Phase.Revealing) return header.voters - header.reveals;
        return header.voters - header.attestations;
    }

    /// @dev Returns whether enough of the drawn nodes took part in a phase from Training to Revealing.
    function _hasQuorum(Header storage header, uint256 seats) private view returns (bool) {
        Phase phase = header.phase;
        if (phase == Phase.Training) return header.seals >= Rules.proposalQuorum(header.proposers, seats);
        if (phase == Phase.Opening) return header.openings >= Rules.proposalQuorum(header.proposers, seats);
        if (phase == Phase.Committing) return Rules.isMajority(header.commits, header.voters);
        return Rules.isMajority(header.reveals, header.voters);
    }

    /// @dev Returns the longest time that a phase from Requested to Attesting may last.
    function _durationSeconds(Phase phase, RoundTerms storage terms) private view returns (uint32) {
        if (phase == Phase.Requested || phase == Phase.Training) return terms.trainingSeconds;
        if (phase == Phase.Opening || phase == Phase.Revealing) return terms.revealingSeconds;
        if (phase == Phase.Committing) return terms.committingSeconds;
        return terms.attestingSeconds;
    }

    function _roundTerms(Terms memory terms) private pure returns (RoundTerms memory) {
        return RoundTerms({
            proposers: terms.proposers,
            voters: terms.voters,
            toleranceMicronats: terms.toleranceMicronats,
            minImprovementMicronats: terms.minImprovementMicronats,
            trainingSeconds: terms.trainingSeconds,
            committingSeconds: terms.committingSeconds,
            revealingSeconds: terms.revealingSeconds,
            attestingSeconds: terms.attestingSeconds
        });
    }

    function _hasOpenRound(Series storage series) private view returns (bool) {
        return series.requested != series.closed;
    }

    // ---------------------------------------------------------------------------------------------------------- checks

    /// @dev Returns the round. Reverts unless it accepts a message of this phase and context now.
    function _requirePhase(Phase phase, uint64 task, uint32 number, bytes16 context)
        private
        view
        returns (Round storage round)
    {
        round = _requireOpenPhase(phase, task, number);
        if (round.header.context != context) revert Errors.WrongContext(round.header.context);
    }

    /// @dev Returns the round. Reverts unless it is in this phase, and the phase accepts messages now.
    function _requireOpenPhase(Phase phase, uint64 task, uint32 number) private view returns (Round storage round) {
        round = _series[task].rounds[number];
        Header storage header = round.header;
        bool takesMessages = phase >= Phase.Training && phase <= Phase.Attesting;
        if (header.phase != phase || !takesMessages) revert Errors.WrongPhase(header.phase);
        if (block.timestamp > header.deadline) revert Errors.DeadlinePassed(header.deadline);
    }

    function _requireHelper() private view {
        if (msg.sender != registry.helper()) revert Errors.OnlyHelper();
    }

    function _requireInRange(int32 score) private pure {
        if (score < -SCORE_LIMIT_MICRONATS || score > SCORE_LIMIT_MICRONATS) revert Errors.ScoreOutOfRange(score);
    }

    /// @dev Reverts unless the node's current signing key has signed the EIP-712 struct with this hash.
    function _requireSigned(address node, bytes32 structHash, bytes calldata signature) private view {
        address signer = registry.signerOf(node);
        if (!Signatures.isBy(signer, _hashTypedDataV4(structHash), signature)) revert Errors.WrongSignature(signer);
    }
}
