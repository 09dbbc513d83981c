"""The result row of a benchmark."""

from collections.abc import Iterable
from dataclasses import dataclass


@dataclass(frozen=True)
class Row:
    """A measured value and its target. ``how`` describes the measurement, or why there is no value."""

    name: str
    value: float | None
    unit: str
    target: float | None
    met: bool
    how: str

    @classmethod
    def at_most(cls, name: str, value: float, unit: str, target: float, how: str) -> "Row":
        """Return a row whose value must be at most ``target``."""
        return cls(name, round(value, 4), unit, target, value <= target, how)

    @classmethod
    def at_least(cls, name: str, value: float, unit: str, target: float, how: str) -> "Row":
        """Return a row whose value must be at least ``target``."""
        return cls(name, round(value, 4), unit, target, value >= target, how)

    @classmethod
    def without_target(cls, name: str, value: float, unit: str, how: str) -> "Row":
        """Return a row that is only reported and cannot miss."""
        return cls(name, round(value, 4), unit, None, True, how)

    @classmethod
    def unmeasured(cls, name: str, unit: str, target: float | None, why: str) -> "Row":
        """Return a row that this run could not measure, and that cannot miss."""
        return cls(name, None, unit, target, True, why)

    def __str__(self) -> str:
        if self.value is None:
            target = "no target" if self.target is None else f"target {self.target:.4g}"
            verdict = "" if self.met else "MISSED"
            return f"{self.name:30} {'unmeasured':10} {self.unit:5} {target:14} {verdict:6} {self.how}"
        if self.target is None:
            return f"{self.name:30} {self.value:10.3f} {self.unit:5} {'no target':21} {self.how}"
        verdict = "met" if self.met else "MISSED"
        measurement = f"{self.value:10.3f} {self.unit:5} target {self.target:<7.4g}"
        return f"{self.name:30} {measurement} {verdict:6} {self.how}"


def format_relaxed_rules(rules: Iterable[str]) -> str:
    """Return the end of a row's description that lists the rules that its runs relaxed, if any."""
    listed = ", ".join(dict.fromkeys(rules))
    return listed and f"; relaxed: {listed}"
