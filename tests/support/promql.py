"""A partial PromQL parser that extracts the metrics and labels that a query uses.

It supports what the alert rules and panels need (selectors, ranges, functions, aggregations, arithmetic and
comparisons) and rejects everything else, so that nothing goes unchecked.
"""

import re
from dataclasses import dataclass

FUNCTIONS = frozenset({"rate", "delta", "increase", "histogram_quantile", "time", "clamp_min", "vector"})
AGGREGATIONS = frozenset({"sum", "max", "min", "avg", "count"})
GROUPINGS = frozenset({"by", "without"})
_TOKEN = re.compile(
    r"""\s*(?:
      (?P<string>"(?:[^"\\]|\\.)*")
    | (?P<duration>\[\d+[smhd]\])
    | (?P<number>\d+(?:\.\d+)?)
    | (?P<name>[a-zA-Z_:][a-zA-Z0-9_:]*)
    | (?P<matcher>=~|!~|!=(?!=)|=(?!=))
    | (?P<operator>==|>=|<=|[-+*/<>])
    | (?P<bracket>[(){},])
    )""",
    re.VERBOSE,
)


class UnsupportedQueryError(ValueError):
    """The query uses syntax that this parser does not support."""


@dataclass(frozen=True)
class Selector:
    """A metric that a query selects, with its label matchers."""

    metric: str
    matchers: tuple[tuple[str, str, str], ...]
    """Label, operator, value."""
    grouped_by: frozenset[str]
    """Labels that an aggregation around it keeps."""


def parse_selectors(query: str) -> list[Selector]:
    """Return every selector of a query. Raises UnsupportedQueryError."""
    reader = _Reader(_tokens(query))
    reader.expression(frozenset())
    reader.end()
    return reader.found


def _tokens(query: str) -> list[tuple[str, str]]:
    tokens, at = [], 0
    text = query.rstrip()
    while at < len(text):
        match = _TOKEN.match(text, at)
        if match is None or match.lastgroup is None:
            raise UnsupportedQueryError(f"at {at} of {query!r}")
        tokens.append((match.lastgroup, match[match.lastgroup]))
        at = match.end()
    return tokens


class _Reader:
    def __init__(self, tokens: list[tuple[str, str]]) -> None:
        self._tokens = [*tokens, ("end", "")]
        self._at = 0
        self.found: list[Selector] = []

    def expression(self, labels: frozenset[str]) -> None:
        self._term(labels)
        while self._tokens[self._at][0] == "operator":
            self._at += 1
            self._term(labels)

    def end(self) -> None:
        if self._tokens[self._at][0] != "end":
            raise UnsupportedQueryError(f"{self._tokens[self._at][1]!r} is left over")

    def _term(self, labels: frozenset[str]) -> None:
        kind, text = self._next()
        if kind == "number":
            return
        if (kind, text) == ("bracket", "("):
            self.expression(labels)
            self._expect(")")
        elif kind != "name":
            raise UnsupportedQueryError(f"{text!r} cannot start an expression")
        elif text in AGGREGATIONS:
            self._aggregation(labels)
        elif text in FUNCTIONS:
            self._arguments(labels)
        else:
            self._selector(text, labels)

    def _aggregation(self, labels: frozenset[str]) -> None:
        kept = labels
        if self._tokens[self._at][1] in GROUPINGS:
            grouping = self._next()[1]
            if grouping != "by":
                raise UnsupportedQueryError(grouping)
            self._expect("(")
            kept = labels | {self._name()}
            while self._tokens[self._at][1] == ",":
                self._at += 1
                kept |= {self._name()}
            self._expect(")")
        self._arguments(kept)

    def _arguments(self, labels: frozenset[str]) -> None:
        self._expect("(")
        if self._tokens[self._at][1] == ")":
            self._at += 1
            return
        self.expression(labels)
        while self._tokens[self._at][1] == ",":
            self._at += 1
            self.expression(labels)
        self._expect(")")

    def _selector(self, metric: str, labels: frozenset[str]) -> None:
        matchers = []
        if self._tokens[self._at][1] == "{":
            self._at += 1
            while self._tokens[self._at][1] != "}":
                label = self._name()
                kind, operator = self._next()
                if kind != "matcher":
                    raise UnsupportedQueryError(operator)
                kind, value = self._next()
                if kind != "string":
                    raise UnsupportedQueryError(value)
                matchers.append((label, operator, value[1:-1]))
                if self._tokens[self._at][1] == ",":
                    self._at += 1
            self._expect("}")
        if self._tokens[self._at][0] == "duration":
            self._at += 1
        self.found.append(Selector(metric, tuple(matchers), labels))

    def _next(self) -> tuple[str, str]:
        token = self._tokens[self._at]
        self._at += 1
        return token

    def _name(self) -> str:
        kind, text = self._next()
        if kind != "name":
            raise UnsupportedQueryError(f"{text!r} is no name")
        return text

    def _expect(self, bracket: str) -> None:
        kind, text = self._next()
        if (kind, text) != ("bracket", bracket):
            raise UnsupportedQueryError(f"{text!r} where {bracket!r} is expected")
