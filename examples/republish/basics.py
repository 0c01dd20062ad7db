"""Types and helpers that every part of the script uses."""

import sys
import time
from collections.abc import Iterable
from datetime import datetime
from typing import Any

type Json = dict[str, Any]

TIMEOUT = 30
# How many seconds the clocks of two servers may be apart.
MAX_SKEW = 10


class Stop(Exception):
    """The script cannot safely continue, for the reason in the text."""


def seconds(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp()


def runs(sequences: Iterable[int]) -> list[list[int]]:
    """Returns the first and last of each run of consecutive sequences."""
    found: list[list[int]] = []
    for sequence in sorted(sequences):
        if found and found[-1][1] + 1 == sequence:
            found[-1][1] = sequence
        else:
            found.append([sequence, sequence])
    return found


def ranges(sequences: Iterable[int], limit: int | None = 20) -> str:
    parts = [str(first) if first == last else f"{first}-{last}" for first, last in runs(sequences)]
    return ", ".join(parts[:limit]) + (f" and {len(parts) - limit} more ranges" if limit and len(parts) > limit else "")


def matches(pattern: str, subject: str) -> bool:
    wanted, tokens = pattern.split("."), subject.split(".")
    if wanted[-1] == ">" and len(tokens) >= len(wanted):
        wanted, tokens = wanted[:-1], tokens[: len(wanted) - 1]
    return len(wanted) == len(tokens) and all(it in ("*", token) for it, token in zip(wanted, tokens, strict=True))


def receives(consumer: Json, subject: str) -> bool:
    filters = consumer.get("filter_subjects") or [consumer.get("filter_subject") or ">"]
    return any(matches(it, subject) for it in filters)


class Ticker:
    """Prints a line of progress every 5 seconds."""

    def __init__(self) -> None:
        self.last = time.monotonic()

    def show(self, text: str) -> None:
        if time.monotonic() > self.last + 5:
            self.last = time.monotonic()
            print(text, file=sys.stderr, flush=True)


TICKER = Ticker()
