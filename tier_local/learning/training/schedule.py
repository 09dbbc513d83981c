"""The learning rate schedule. The network's server uses it too, so this module does not import torch."""

from contracts.task.training import StepRange, Training


def compute_learning_rates(
    training: Training, round_number: int, steps: StepRange, optimizer_steps: int = 0
) -> list[float]:
    """Return the learning rate of each step: linear warmup, then the schedule's shape.

    Args:
        training: The task's training settings. Their schedule spans all rounds.
        round_number: The round, from 1.
        steps: The site's steps within that round.
        optimizer_steps: The steps that the optimizer has taken before these; 0 for a fresh one.
    """
    earlier = (round_number - 1) * steps.total
    return [
        _learning_rate(training, earlier + step, steps.total)
        * min(1.0, (optimizer_steps + index + 1) / (training.schedule.restart_warmup_steps + 1))
        for index, step in enumerate(range(steps.start, steps.stop))
    ]


def _learning_rate(training: Training, step: int, steps_per_round: int) -> float:
    schedule = training.schedule
    if step < schedule.warmup_steps:
        return training.learning_rate * (step + 1) / schedule.warmup_steps
    if schedule.rounds is None:
        return training.learning_rate
    last = schedule.rounds * steps_per_round
    fraction = (step - schedule.warmup_steps) / max(1, last - schedule.warmup_steps)
    return training.learning_rate * schedule.compute_decay(fraction)
