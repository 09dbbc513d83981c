"""A task's data dictionary and subgroups.

The keys are those of Frictionless Table Schema where it has one: https://datapackage.org/standard/table-schema/
"""

from contextlib import suppress
from itertools import pairwise
from typing import Annotated, Literal, Self

from pydantic import ConfigDict, Field, StringConstraints, model_validator

from contracts.sanitize import quote, quote_all
from contracts.spec_model import SpecModel

MAX_CATEGORIES = 200
MAX_SUBGROUP_COLUMNS = 8
MAX_GROUPS = 20

ShortName = Annotated[str, StringConstraints(min_length=1, max_length=200)]


class Constraints(SpecModel):
    """The range of a column's possible values, including both ends."""

    minimum: float | None = None
    """The lowest possible number."""
    maximum: float | None = None
    """The highest possible number."""

    def __contains__(self, value: float) -> bool:
        return (self.minimum is None or value >= self.minimum) and (
            self.maximum is None or value <= self.maximum
        )

    def __str__(self) -> str:
        ends = {"from": self.minimum, "up to": self.maximum}
        return " ".join(f"{word} {end:.10g}" for word, end in ends.items() if end is not None)

    @model_validator(mode="after")
    def _check_order(self) -> Self:
        if self.minimum is not None and self.minimum not in self:
            raise ValueError("minimum exceeds maximum")
        return self


class Notation(SpecModel):
    """The format of a column's values in a file.

    Attributes:
        unit: Such as ``mg/dL``.
        missing_values: The codes for a missing value. ``-1`` also matches ``-1.0``.
        decimal_char: A decimal separator that is read besides the point.
        group_char: The separator of thousands.
    """

    model_config = ConfigDict(serialize_by_alias=True)

    unit: ShortName | None = None
    missing_values: tuple[ShortName, ...] = Field(default=(), alias="missingValues", max_length=50)
    decimal_char: Literal[".", ","] = Field(default=".", alias="decimalChar")
    group_char: Literal[".", ",", "'", " "] | None = Field(default=None, alias="groupChar")

    @property
    def missing_numbers(self) -> tuple[float, ...]:
        """The missing codes that are numbers."""
        numbers = []
        for code in self.missing_values:
            with suppress(ValueError):
                numbers.append(float(code))
        return tuple(numbers)

    @model_validator(mode="after")
    def _check_separators(self) -> Self:
        if self.decimal_char == self.group_char:
            raise ValueError("decimalChar and groupChar must differ")
        return self


class Column(Notation):
    """The meaning of a column, or of each reading of a series.

    A model gets a missing value in place of a missing code. It neither learns from nor judges a record with
    a number outside the ``constraints``, or with an unlisted category without ``allow_other``.

    Attributes:
        type: ``string`` is for categories, including numeric codes.
        description: What is measured, and when.
        constraints: The range of possible numbers.
        typical: The range of most patients' numbers, by which a site recognizes another unit.
        categories: The values of a ``string``. Those of the target are the task's ``labels`` instead.
        allow_other: Whether unlisted categories are valid. They share one input of the model.
    """

    type: Literal["number", "integer", "string"]
    description: ShortName | None = None
    constraints: Constraints = Constraints()
    typical: tuple[float, float] | None = None
    categories: tuple[ShortName, ...] = Field(default=(), max_length=MAX_CATEGORIES)
    allow_other: bool = Field(default=False, alias="allowOther")

    def __str__(self) -> str:
        other = " or another" if self.allow_other else ""
        parts = [
            f"one of {quote_all(self.categories)}{other}" if self.categories else self.type,
            self.unit and f"in {quote(self.unit)}",
            str(self.constraints) and f"valid {self.constraints}",
            self.missing_values and f"missing if {quote_all(self.missing_values)}",
            self.description and quote(self.description),
        ]
        return ", ".join(part for part in parts if part)

    @model_validator(mode="after")
    def _check_keys(self) -> Self:
        if self.type != "string" and (self.categories or self.allow_other):
            raise ValueError('categories and allowOther need type = "string"')
        if self.type == "string" and (
            str(self.constraints) or self.typical or self.group_char or self.decimal_char != "."
        ):
            raise ValueError('constraints, typical, decimalChar and groupChar need type = "number"')
        if len(set(values := self.categories + self.missing_values)) < len(values):
            raise ValueError("a value is listed twice among categories and missingValues")
        if self.typical and self.typical[0] >= self.typical[1]:
            raise ValueError("typical must be ascending")
        return self


class Subgroup(SpecModel):
    """The groups into which a column divides the patients. By default, its categories in the dictionary.

    Attributes:
        categories: The values that each form a group.
        cuts: Ascending numbers, each of which starts a new group.
    """

    categories: tuple[ShortName, ...] = Field(default=(), max_length=MAX_GROUPS)
    cuts: tuple[float, ...] = Field(default=(), max_length=MAX_GROUPS - 1)

    def list_groups(self, column: Column | None) -> tuple[str, ...]:
        """Return the groups' names, given the column's entry in the dictionary."""
        if not self.cuts:
            return self.categories or (column.categories if column else ())
        ranges = (f"{low:.10g} to < {high:.10g}" for low, high in pairwise(self.cuts))
        return (f"< {self.cuts[0]:.10g}", *ranges, f"≥ {self.cuts[-1]:.10g}")

    @model_validator(mode="after")
    def _check_keys(self) -> Self:
        if self.categories and self.cuts:
            raise ValueError("give either categories or cuts")
        if any(low >= high for low, high in pairwise(self.cuts)):
            raise ValueError("cuts must be ascending")
        return self
