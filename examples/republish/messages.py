"""A stored message, the verdicts on it, and the headers with which it is published again."""

import contextlib
import re
from dataclasses import dataclass

from basics import MAX_SKEW, seconds

type Headers = list[tuple[str, str]]
# The sequence and time with which a message was stored. They are the same in every replica and copy.
type Identity = tuple[int, str]
type Verdicts = list[tuple[Message, str]]

GUARD = "Nats-Expected-Last-Sequence"
KEY_GUARD = "Nats-Expected-Last-Subject-Sequence"
# Its value is the stream, the sequence that the message was meant to get, and its original sequence and time.
ORIGIN = "Metawatch-Origin"

PUBLISH = "publish"
NO_ROLLUP = "publish without Nats-Rollup, which could delete newer messages"
NEWER = "skip, because the key was written or deleted later"
DOUBTFUL = "skip, because the cluster's value may be newer. Compare the two"
ACKNOWLEDGED = "skip, because the copy's consumers have acknowledged it"
EXPIRED = "skip, because it has passed its max_age or TTL"
SOURCED = "skip, because it was sourced from another stream"
REMOVED = "skip, because the stream's limits or a rollup have removed it"
GAP = "skip, because it may have been deleted or consumed. See --gaps"
REPEAT = "skip, because consumers may have processed it. See --repeats"
UNPROVEN = "skip, because nothing shows that the cluster has lost it. Name the stream to publish it"


@dataclass(slots=True)
class Message:
    sequence: int
    time: str
    subject: str
    # None if nats-py cannot send them unchanged.
    headers: Headers | None
    size: int
    data: bytes

    def header(self, name: str) -> str:
        return next((value for key, value in self.headers or [] if key == name), "")

    @property
    def identity(self) -> Identity:
        return self.sequence, self.time

    def origin(self, stream: str) -> Identity:
        """Returns the identity of the message that this one recovers, or else its own.

        A source or an application can copy the header to another message, whose stream or sequence then differs.
        """
        match self.header(ORIGIN).split():
            case [name, slot, sequence, timestamp] if (name, slot) == (stream, str(self.sequence)):
                with contextlib.suppress(ValueError):
                    seconds(timestamp)
                    return int(sequence), timestamp
        return self.identity


@dataclass
class Fork:
    """Where the histories of the copy and the cluster part. Deleted messages can hide the exact sequence."""

    # The last message that both have stored, or 0.
    shared: int
    # The first sequence after that where the cluster's message cannot be one that the copy ever had.
    diverged: int

    def is_older(self, sequence: int, timestamp: str, message: Message) -> bool:
        """Returns whether the cluster's message with this sequence and time certainly precedes one of the copy's."""
        if message.sequence <= self.shared:
            return sequence < message.sequence and seconds(timestamp) <= seconds(message.time)
        if sequence <= self.shared:
            # Unless the stream was replaced between two runs, and has used the sequence again.
            return seconds(timestamp) < seconds(message.time) + MAX_SKEW
        if self.shared and sequence >= self.diverged:
            return False
        # The sequences look the same for a restored backup and for an emptied stream that has new messages.
        return seconds(timestamp) + MAX_SKEW < seconds(message.time)


def parse_headers(block: bytes) -> Headers | None:
    try:
        lines = [line.partition(":") for line in block.decode().split("\r\n")[1:] if line]
    except UnicodeDecodeError:
        return None
    if not all(colon and re.fullmatch(r"[\w!#$%&'*+.^`|~-]+", key, re.ASCII) for key, colon, _ in lines):
        return None
    return [(key, value.strip()) for key, _, value in lines]


def headers_to_send(message: Message, verdict: str) -> Headers:
    # Nats-Schedule-Next purges the subject in Nats-Scheduler, which may hold a newer schedule by now.
    dropped = ["Nats-Expected-", "Nats-Batch-", "Nats-Scheduler", "Nats-Schedule-Next", ORIGIN]
    dropped += ["Nats-Rollup"] if verdict == NO_ROLLUP else []
    return [(key, value) for key, value in message.headers or [] if not key.startswith(tuple(dropped))]


def origin_header(stream: str, message: Message, slot: int) -> tuple[str, str]:
    sequence, timestamp = message.origin(stream)
    return ORIGIN, f"{stream} {slot} {sequence} {timestamp}"


def content(message: Message) -> tuple[str, bytes, Headers]:
    """Returns what publishing a message again never changes."""
    return message.subject, message.data, [it for it in headers_to_send(message, NO_ROLLUP) if it[0] != "Nats-Msg-Id"]


def wire_size(message: Message, headers: Headers) -> int:
    lines = "".join(f"{key}: {value}\r\n" for key, value in headers)
    return message.size + (len(f"NATS/1.0\r\n{lines}\r\n".encode()) if headers else 0)


def stored_size(message: Message, added: Headers | None = None) -> int:
    # File storage adds up to 34 bytes to each message.
    return wire_size(message, [*(message.headers or []), *(added or [])]) + len(message.subject) + 34
