"""Removes the parts of a case that a difference does not need."""

import copy
import json
import re
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from .cases import Case
from .differences import SERVICE_NAME, Difference

# A part is ("step", INDEX), ("style", NAME), ("typing error",), or "document" followed by a path.
Part = tuple[str | int, ...]


def children(value: Any) -> list[Any]:
    return list(value) if isinstance(value, dict) else list(range(len(value))) if isinstance(value, list) else []


def value_at(case: Case, part: Part) -> Any:
    value: Any = case.document
    for key in part[1:]:
        value = value[key]
    return value


def document_parts(case: Case, depth: int, parent: Part = ("document",)) -> Iterator[Part]:
    for key in children(value_at(case, parent)):
        if depth == 1:
            yield (*parent, key)
        # The words of these lists start the probe.
        elif key not in ("entrypoint", "test"):
            yield from document_parts(case, depth - 1, (*parent, key))


def without(case: Case, parts: list[Part]) -> Case:
    steps = [step for index, step in enumerate(case.steps) if ("step", index) not in parts]
    styles = frozenset(style for style in case.styles if ("style", style) not in parts)
    typing_error = None if ("typing error",) in parts else case.typing_error
    smaller = replace(case, document=copy.deepcopy(case.document), styles=styles, typing_error=typing_error)
    # Later items go first, so that the indexes stay valid.
    for part in reversed(parts):
        if part[0] == "document":
            del value_at(smaller, part[:-1])[part[-1]]
    return replace(smaller, steps=tuple(step for step in steps if step.service in ("", *smaller.document["services"])))


def words(text: str) -> set[str]:
    return set(re.findall(r"[a-z]{3,}|\d{2,}", SERVICE_NAME.sub("", text).lower()))


class Shrinker:
    """`reproduce` runs a case, and returns its difference of the same kind. Each call is expensive, so their number is limited."""

    def __init__(self, case: Case, difference: Difference, reproduce: Callable[[Case], Difference | None], max_trials: int) -> None:
        self.case = replace(case, steps=case.steps[: difference.step + 1])
        self.difference = difference
        self.reproduce = reproduce
        self.trials_left = max_trials

    def attempt(self, candidate: Case) -> bool:
        if self.trials_left == 0 or candidate == self.case or not candidate.document["services"]:
            return False
        self.trials_left -= 1
        if difference := self.reproduce(candidate):
            self.case = candidate
            self.difference = difference
        return difference is not None

    def minimize(self, parts: list[Part], guesses: list[list[Part]]) -> None:
        """Tries to remove each guess, and then ever smaller chunks."""
        original = self.case
        removed: set[Part] = set()
        tried: list[set[Part]] = [set()]

        def remove(chunk: list[Part]) -> bool:
            candidate = removed | set(chunk)
            if candidate in tried:
                return False
            tried.append(candidate)
            if self.attempt(without(original, [part for part in parts if part in candidate])):
                removed.update(chunk)
                return True
            return False

        any(remove(guess) for guess in guesses)
        size = len(parts)
        while size > 1:
            remaining = [part for part in parts if part not in removed]
            size = (min(size, len(remaining)) + 1) // 2
            for start in range(0, len(remaining), size or 1):
                remove(remaining[start : start + size])

    def is_suspect(self, part: Part) -> bool:
        """Guesses from shared words whether the difference depends on the part."""
        error = self.case.typing_error
        if part[0] != "document":
            return part[0] != "style" or self.difference.field.aspect == "syntax"
        if error and part[2:] == (error.service, error.key):
            return True
        clues = words(json.dumps([self.difference.field[1:], self.difference.expected, self.difference.actual]))
        return bool(clues & words(json.dumps([part[-1], value_at(self.case, part)])))

    def shrink(self) -> None:
        parts: list[Part] = [("step", index) for index in range(1, len(self.case.steps))]
        parts += [("style", style) for style in sorted(self.case.styles)]
        parts += [("typing error",)] * bool(self.case.typing_error)
        parts += document_parts(self.case, 3)
        suspects = [part for part in parts if self.is_suspect(part)]
        unrelated = [part for part in parts if part not in suspects]
        of_other_services = [part for part in parts if part[0] == "document" and part[2] != self.difference.field.service]
        self.minimize(parts, [parts, unrelated, of_other_services])
        for depth in (2, 4):
            parts = list(document_parts(self.case, depth))
            self.minimize(parts, [parts] if len(parts) == 1 else [])
