#!/usr/bin/env python3
"""Publishes the messages again that are only in a copy of a stream.

Read `metawatch explain late-restore` first, which says when to run it. It needs Python 3.15 or later:

  pip install 'nats-py[nkeys]==2.17.0'
  NATS_URL=nats://host1:4222 NATS_USER=app NATS_PASSWORD=... python3 republish.py --from DIRECTORY

DIRECTORY is a saved store, a stream's directory, a backup, or a directory that has several of those. The script only
reads it. It copies one stream at a time into the current directory, and reads that with a nats-server of its own, which
should have your servers' version. Without --from, it reads one STREAM from a standalone server that you have started.

Connect as a user in the stream's account, with NATS_URL and either NATS_USER and NATS_PASSWORD, or NATS_CREDS.
For TLS, set NATS_CA, NATS_CERT and NATS_KEY as needed. The contexts of the nats CLI are not read.

Without --publish, it changes nothing on the servers. It reads the whole stream on both sides, and lists each message
that the cluster lacks in STREAM.preview. It records its progress in STREAM.progress, so use the same directory to
resume, and for every copy of a stream.

Messages get new sequences and times, so their max_age and TTL begin again. They keep their headers, except
Nats-Expected-*, Nats-Batch-*, Nats-Scheduler and Nats-Schedule-Next. They get new Nats-Expected-* headers, which keep
out duplicates, and Metawatch-Origin, by which a later run recognizes them.

A key is only overwritten if the cluster's value is certainly older. If the sequences don't show that, the timestamps
must differ by more than 10 seconds, so the servers' clocks must be closer than that. Check the keys that it skips.

It exits with 1 if it refuses, needs a decision, is interrupted, or has published messages out of order.
"""

import argparse
import asyncio
import base64
import contextlib
import itertools
import json
import os
import re
import secrets
import shutil
import signal
import ssl
import struct
import sys
import tempfile
import time
from collections import Counter
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Sequence,
)
from dataclasses import astuple, dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg

type Json = dict[str, Any]
type Headers = list[tuple[str, str]]
# The sequence and time with which a message was stored. They are the same in every replica and copy.
type Identity = tuple[int, str]
type Verdicts = list[tuple[Message, str]]

TIMEOUT = 30
# How many seconds the clocks of two servers may be apart.
MAX_SKEW = 10
BATCH = 256
BATCH_BYTES = 4_000_000
NO_MESSAGE = 10037
WRONG_LAST_SEQUENCE = 10071
GUARD = "Nats-Expected-Last-Sequence"
KEY_GUARD = "Nats-Expected-Last-Subject-Sequence"
# Its value is the stream, the sequence that the message was meant to get, and its original sequence and time.
ORIGIN = "Metawatch-Origin"
# A weighted mapping changes only some messages, so a few subjects are traced repeatedly, up to this many times in all.
TRACES = 256
TRACE_TIMEOUT = 5
# A server recovers the whole stream before it accepts connections.
START_TIMEOUT = 3600
# A record in a block begins with its length and sequence, whose highest bits are flags.
RECORD_START = struct.Struct("<IQ")
MIN_RECORD_BYTES = 30
HAS_HEADERS = 1 << 31
ERASED = 1 << 63
TOMBSTONE = 1 << 62
COMPRESSED = b"cmp"
CHUNK_BYTES = 128 * 1024
# Where `metawatch explain load-copy` puts the copy's consumers.
SAVED_CONSUMERS = "reader/jetstream/$G/streams/{}/saved-obs"
SECONDS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "": 1, "m": 60, "h": 3600}
BUSY = "something else publishes to the stream, such as a client or a source. Stop it, and run this again to resume"

FAILED = "FAILED"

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


class Stop(Exception):
    """The script cannot safely continue, for the reason in the text."""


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

    # The last message that both have, or 0.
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


class RepeatableHeaders(dict[str, str]):
    """nats-py sends whatever `items` returns, and a plain dict would keep only one value of a repeated header."""

    def __init__(self, pairs: Headers) -> None:
        super().__init__(pairs)
        self.pairs = pairs

    def items(self) -> Any:
        return self.pairs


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


class Stream:
    """The stream in the cluster, or its copy on the standalone server."""

    def __init__(self, client: Client, name: str, place: str, parallel: int) -> None:
        self.client, self.name, self.place, self.parallel = client, name, place, parallel
        self.config: Json = {}
        self.state: Json = {}
        self.read_count = 0
        self.clock_offset = 0.0
        # The sequence of the last message on each subject, as far as the script has read or written it.
        self.revisions: dict[str, int] = {}
        # Whether a subject mapping could not be ruled out.
        self.may_map = False
        # For a copy, what cannot be read from it.
        self.damage: list[str] = []
        # For a copy that the script has loaded, the directories with the saved blocks and with the server's.
        self.blocks: tuple[Path, Path] | None = None

    async def ask(self, api: str, **request: object) -> Json:
        try:
            reply = await self.client.request(f"$JS.API.{api}.{self.name}", json.dumps(request).encode(), TIMEOUT)
        except nats.errors.Error as error:
            raise Stop(f"{self.place} did not answer {api} for {self.name} ({error})") from error
        answer: Json = json.loads(reply.data)
        if "error" in answer and answer["error"].get("err_code") != NO_MESSAGE:
            raise Stop(f"{self.name} in {self.place}: {answer['error']['description']}")
        return answer

    async def refresh(self) -> None:
        info = await self.ask("STREAM.INFO")
        self.config, self.state = info["config"], info["state"]
        self.clock_offset = seconds(info["ts"]) - time.monotonic()

    def now(self) -> float:
        """Returns the time on the stream leader's clock, because this machine's can be wrong."""
        return time.monotonic() + self.clock_offset

    async def get(self, has_data: bool = False, **selector: object) -> Message | None:
        found = (await self.ask("STREAM.MSG.GET", **selector)).get("message")
        if not found:
            return None
        data, headers = base64.b64decode(found.get("data", "")), parse_headers(base64.b64decode(found.get("hdrs", "")))
        return Message(found["seq"], found["time"], found["subject"], headers, len(data), data if has_data else b"")

    async def each[Item, Result](
        self, items: Sequence[Item], fetch: Callable[[Item], Awaitable[Result]], is_quiet: bool = False
    ) -> list[Result]:
        results: list[Result] = []
        for start in range(0, len(items), self.parallel):
            results += await asyncio.gather(*map(fetch, items[start : start + self.parallel]))
            if not is_quiet:
                TICKER.show(f"comparing with {self.place}: {len(results)} of {len(items)}")
        return results

    async def read(self, first: int) -> list[Message]:
        """Returns the messages from this sequence on, without their payloads. The server jumps over deleted ones."""
        first, last = max(first, self.state["first_seq"], 1), self.state["last_seq"]
        step = (last - first) // self.parallel + 1

        async def read_part(start: int) -> list[Message]:
            part, end = list[Message](), min(start + step - 1, last)
            while start <= end and (found := await self.get(seq=start, next_by_subj=">")) and found.sequence <= end:
                part.append(found)
                start = found.sequence + 1
                self.read_count += 1
                TICKER.show(f"reading {self.place}: {self.read_count} messages so far")
            return part

        parts = await asyncio.gather(*map(read_part, range(first, last + 1, step))) if first <= last else []
        return [message for part in parts for message in part]

    async def consumers(self) -> list[Json]:
        found: list[Json] = []
        while True:
            page = await self.ask("CONSUMER.LIST", offset=len(found))
            if page.get("missing"):
                raise Stop(f"these consumers don't answer, so repair them first: {', '.join(page['missing'])}")
            found += page["consumers"] or []
            if not page["consumers"] or len(found) >= page["total"]:
                return found

    def is_keyed(self) -> bool:
        """Returns whether the last message on a subject is its current value."""
        return self.name.startswith("KV_") or self.config.get("max_msgs_per_subject") == 1

    def max_size(self) -> int:
        return min(it for it in (self.client.max_payload, self.config.get("max_msg_size", -1)) if it > 0)


TICKER = Ticker()


@dataclass
class SavedConsumer:
    config: Json
    delivered: int
    # Delivered messages that are pending, or have run out of deliveries.
    unacknowledged: set[int]


def varints(data: bytes) -> Iterator[int]:
    value = shift = 0
    for byte in data:
        value, shift = value | (byte & 127) << shift, shift + 7
        if byte < 128:
            yield value
            value = shift = 0


def read_consumer(directory: Path, last_sequence: int) -> SavedConsumer:
    """Reads the files directly, because a standalone server doesn't load replicated consumers.

    The layout is that of `encodeConsumerState` in nats-server. A consumer that cannot be read, or is ahead of the
    copy, counts as having acknowledged nothing.
    """
    try:
        config, state = json.loads((directory / "meta.inf").read_bytes()), (directory / "o.dat").read_bytes()
        numbers = varints(state[2:])
        _, floor, _, delivered, pending = (next(numbers) for _ in range(5))
        unacknowledged = set()
        if pending:
            next(numbers)
        for _ in range(pending):
            unacknowledged.add(floor + next(numbers))
            next(numbers), next(numbers)
        for _ in range(next(numbers)):
            # The offset wraps around for a sequence below the ack floor.
            unacknowledged.add((floor + next(numbers)) % 2**64)
            next(numbers)
    except (OSError, ValueError, RuntimeError, StopIteration):
        return SavedConsumer({}, 0, set())
    is_usable = state[:2] == b"\x16\x02" and delivered <= last_sequence
    return SavedConsumer(config, delivered if is_usable else 0, unacknowledged)


def is_acknowledged(message: Message, saved: dict[str, SavedConsumer], consumers: list[Json]) -> bool:
    """A consumer that only the cluster has may have been on another server, and may still need the message."""
    readers = [it for it in saved.values() if receives(it.config, message.subject)]
    return (
        bool(readers)
        and all(message.sequence <= it.delivered and message.sequence not in it.unacknowledged for it in readers)
        and not any(it["name"] not in saved and receives(it["config"], message.subject) for it in consumers)
    )


def read_block(path: Path) -> tuple[list[int], int]:
    """Returns the sequences of a block's records with their flags, and how many bytes at its end are no record."""
    data, offset, sequences = path.read_bytes(), 0, []
    while not data.startswith(COMPRESSED) and offset + MIN_RECORD_BYTES <= len(data):
        length, sequence = RECORD_START.unpack_from(data, offset)
        length &= ~HAS_HEADERS
        if not MIN_RECORD_BYTES <= length <= len(data) - offset:
            break
        sequences.append(sequence)
        offset += length
    return sequences, len(data) - offset


def dropped_records(saved: Path, loaded: Path) -> tuple[set[int], list[str]]:
    """Returns the undeleted sequences in the blocks that a server has shortened, and remarks on what has no sequence.

    A server that rebuilds its index cuts off a block at the first damaged record, and reports that nowhere.
    """
    sizes, files = {it.name: it.stat().st_size for it in loaded.glob("*.blk")}, sorted(saved.glob("*.blk"))
    if not (shortened := [it for it in files if sizes.get(it.name, 0) < it.stat().st_size]):
        return set(), []
    deleted = {it ^ TOMBSTONE for file in files for it in read_block(file)[0] if it & TOMBSTONE}
    dropped, remarks = set[int](), []
    for file in shortened:
        sequences, rest = read_block(file)
        dropped |= {it for it in sequences if it and not it & (ERASED | TOMBSTONE)}
        if rest and sequences:
            furthest = max(it & ~(ERASED | TOMBSTONE) for it in sequences)
            remarks.append(f"{rest} bytes of {file.name} are unreadable, after message {furthest}")
        elif rest:
            remarks.append(f"the server has dropped all or part of {file.name}")
    return dropped - deleted, remarks


class Progress:
    """A journal with a line before and after each publish, so that only the last batch can be in doubt."""

    def __init__(self, path: Path, clock: Callable[[], float], is_preview: bool) -> None:
        self.path, self.clock, self.is_preview = path, clock, is_preview
        text = path.read_text() if path.exists() else ""
        # A full disk can cut off the last line.
        complete = text[: text.rfind("\n") + 1]
        if complete != text:
            os.truncate(path, len(complete))
        # The latest entry for each message, from whichever copy.
        self.entries: dict[Identity, Json] = {}
        # What each run found in both the copy and the cluster, before publishing or consumers could remove it.
        self.comparisons: list[Json] = []
        # The message that the script has written at each sequence of the cluster.
        self.stored: dict[int, Identity] = {}
        self.fork = Fork(0, 0)
        try:
            self.remember([json.loads(line) for line in complete.splitlines()])
        except (ValueError, KeyError, TypeError) as error:
            raise Stop(f"{path} is damaged. To start from the beginning, move it away") from error

    def remember(self, entries: list[Json]) -> None:
        for entry in entries:
            if entry["event"] == "compared":
                self.comparisons.append(entry)
                continue
            self.entries[entry["seq"], entry["time"]] = entry
            if entry["event"] == "stored":
                self.stored[entry["slot"]] = entry["seq"], entry["time"]
            elif entry["event"] == "mapped":
                del self.stored[entry["slot"]]

    def append(self, entries: list[Json]) -> None:
        common = {"at": int(self.clock()), "fork": astuple(self.fork)}
        entries = [it | common for it in entries]
        if not self.is_preview:
            with self.path.open("a") as file:
                file.write("".join(json.dumps(it) + "\n" for it in entries))
        self.remember(entries)

    def record(self, *events: tuple[str, Message, int]) -> None:
        """Each event has a slot, which is the sequence that the message got in the cluster, or was meant to get."""
        self.append([{"event": event, "seq": it.sequence, "time": it.time, "slot": slot} for event, it, slot in events])

    def record_plan(self, shared: list[Message], verdicts: Verdicts) -> None:
        """A resumed run keeps these skips, because their evidence, such as a delete marker, can be gone by then."""
        kept = [(it, verdict) for it, verdict in verdicts if verdict in (NEWER, DOUBTFUL, ACKNOWLEDGED)]
        entries: list[Json] = [
            {"event": "skipped", "seq": it.sequence, "time": it.time, "verdict": verdict}
            for it, verdict in kept
            if self.event(it) != "skipped"
        ]
        if shared:
            found = runs(it.sequence for it in shared)
            entries.append({"event": "compared", "seq": shared[-1].sequence, "time": shared[-1].time, "runs": found})
        self.append(entries)

    def event(self, message: Message) -> str:
        return str(self.entries.get(message.identity, {}).get("event", ""))


async def settle(copy: Stream, stream: Stream, progress: Progress, messages: list[Message], choice: str | None) -> None:
    """Finds out which of the messages without an acknowledgement were stored."""
    last, stored = stream.state["last_seq"], progress.stored
    outcomes: list[tuple[str, Message, int]] = []
    unconfirmed: list[int] = []
    for message in messages:
        if (event := progress.event(message)) not in ("sending", "rejected"):
            continue
        slot = progress.entries[message.identity]["slot"]
        if slot > last or slot in stored:
            is_stored = False
        elif found := await stream.get(has_data=True, seq=slot):
            # Even after a rejection, which an earlier attempt causes if it arrives late.
            original = await copy.get(has_data=True, seq=message.sequence)
            # Another publisher's message can have the same content, but not the header that names its origin.
            marked = [*(found.headers or []), origin_header(stream.name, message, slot)]
            is_ours = found.origin(stream.name) == message.origin(stream.name) or wire_size(found, marked) > stream.max_size()
            is_stored = is_ours and original is not None and content(found) == content(original)
        else:
            # The slot was consumed, and nothing shows whether this message or another publisher's had filled it.
            unconfirmed += [message.sequence] if event == "sending" else []
            is_stored = event == "sending" and choice == "skip"
        outcomes.append(("stored" if is_stored else "rejected", message, slot))
    if unconfirmed and not choice:
        raise Stop(
            f"an earlier run got no acknowledgement for messages {ranges(unconfirmed, None)}, and the sequences that"
            " they should have got are consumed. If nothing else has published since, they have arrived, so add"
            " --unconfirmed skip. Otherwise add --unconfirmed publish, which can deliver them twice"
        )
    if outcomes:
        progress.record(*outcomes)


@dataclass
class Comparison:
    # The copy's messages that the cluster has too, or had in an earlier run.
    shared: list[Message] = field(default_factory=list)
    # The copy's messages that the cluster lacks, and that no run has published.
    missing: list[Message] = field(default_factory=list)
    # The sequences in the copy of the messages that runs have published.
    recovered: set[int] = field(default_factory=set)
    # The original identity of each message in the cluster that a run has published.
    own: dict[int, Identity] = field(default_factory=dict)
    # The cluster's messages by sequence.
    held: dict[int, Message] = field(default_factory=dict)


async def read_copy(copy: Stream, start: int) -> tuple[list[Message], set[int]]:
    """Returns the copy's messages, and the sequences of those that are unreadable.

    A server answers for a damaged message as for a deleted one, so only the counts reveal it.
    """
    state, messages = copy.state, await copy.read(start)
    unreadable = set[int]((state.get("lost") or {}).get("msgs") or [])
    if len(messages) < state["messages"]:
        details = (await copy.ask("STREAM.INFO", deleted_details=True))["state"]
        # The server can notice the damage while it reads, and from then on lists those messages as deleted too.
        unreadable |= set((details.get("lost") or {}).get("msgs") or [])
        known = {it.sequence for it in messages} | set(details.get("deleted") or [])
        rest = [it for it in range(max(start, state["first_seq"]), state["last_seq"] + 1) if it not in known]
        found = await copy.each(rest, lambda it: copy.get(seq=it))
        unreadable |= {sequence for sequence, it in zip(rest, found, strict=True) if not it}
        messages = sorted([*messages, *filter(None, found)], key=lambda it: it.sequence)
        if details["messages"] < state["messages"] and not unreadable and not copy.blocks:
            raise Stop("messages have vanished from the copy while it was read")
    if copy.blocks:
        dropped, remarks = dropped_records(*copy.blocks)
        unreadable |= dropped - {it.sequence for it in messages}
        copy.damage += remarks
    return messages, {it for it in unreadable if it >= start}


def find_fork(copy: Stream, stream: Stream, messages: list[Message], held: dict[int, Message]) -> Fork:
    # A drained queue still knows the time of its last message.
    ours = {it.identity for it in messages} | {(copy.state["last_seq"], copy.state["last_ts"])}
    theirs = {it.identity for it in held.values()} | {(stream.state["last_seq"], stream.state["last_ts"])}
    shared = max((sequence for sequence, _ in ours & theirs), default=0)
    differing = (it.sequence for it in messages if it.sequence > shared and it.sequence in held)
    return Fork(shared, min(differing, default=copy.state["last_seq"] + 1)) if shared else Fork(0, 0)


def is_replaced(stream: Stream, progress: Progress, held: dict[int, Message], once_shared: list[Message]) -> bool:
    """Returns whether the cluster has lost what the journal saw in it, and may have used the sequences again."""

    def is_overwritten(slot: int, identity: Identity) -> bool:
        if not (found := held.get(slot)) or found.origin(stream.name) == identity:
            return False
        return bool(seconds(found.time) > progress.entries[identity]["at"] + MAX_SKEW)

    stored = progress.stored
    return (
        stream.state["last_seq"] < max([*stored, *(it.sequence for it in once_shared)], default=0)
        or any(is_overwritten(*it) for it in stored.items())
        or any(held.get(it.sequence, it).time != it.time for it in once_shared)
    )


async def compare(copy: Stream, stream: Stream, progress: Progress, arguments: argparse.Namespace) -> Comparison:
    """Compares every message, because a replica can lack some, or hold others in their place, anywhere."""
    messages, unreadable = await read_copy(copy, arguments.start)
    held = {it.sequence: it for it in await stream.read(arguments.start)}
    fork = find_fork(copy, stream, messages, held)
    if not fork.shared and arguments.start > 1:
        raise Stop(f"no message from {arguments.start} on is in both the copy and the cluster. Lower --start")

    # A journal's entry only applies to a copy that has its message, because another copy can have another history.
    identities = {it.identity for it in messages}
    earlier = [it for it in (*progress.comparisons, *progress.entries.values()) if (it["seq"], it["time"]) in identities]
    seen = {it for entry in earlier for first, last in entry.get("runs", []) for it in range(first, last + 1)}
    if is_replaced(stream, progress, held, [it for it in messages if it.sequence in seen]):
        raise Stop(f"the stream was replaced or reset since {progress.path} was written. To start again, move that away")
    # Publishing can remove the messages that show the fork.
    progress.fork = max([*(Fork(*it["fork"]) for it in earlier), fork], key=lambda it: it.shared)
    await settle(copy, stream, progress, messages, arguments.unconfirmed)

    marked = {it.sequence: origin for it in held.values() if (origin := it.origin(stream.name)) != it.identity}
    present = {(it.origin(stream.name), it.subject) for it in held.values()}
    result = Comparison(own=progress.stored | marked, held=held)
    last = stream.state["last_seq"], stream.state["last_ts"]
    for message in messages:
        twin, is_journaled = held.get(message.sequence), progress.event(message) in ("stored", "duplicate")
        if message.sequence in seen or message.identity in (last, twin and twin.identity):
            result.shared.append(message)
        elif is_journaled or (message.origin(stream.name), message.subject) in present:
            result.recovered.add(message.sequence)
        else:
            result.missing.append(message)
    # Damage to the copy does no harm where the cluster has the message.
    if unreadable := unreadable - {it for it in held if it <= progress.fork.shared}:
        copy.damage.append(f"these messages are unreadable: {ranges(unreadable, None)}")
    return result


def ttl_of(message: Message) -> float:
    parts = re.findall(r"([\d.]+)([a-zµ]*)", message.header("Nats-TTL"))
    return sum(float(number) * SECONDS[unit] for number, unit in parts)


async def newest_by_subject(stream: Stream, missing: list[Message]) -> dict[str, Message]:
    """Returns the cluster's last message on each subject where publishing could replace it."""
    is_limited = stream.is_keyed() or stream.config.get("max_msgs_per_subject", -1) > 0
    subjects = list({it.subject for it in missing if is_limited or it.header("Nats-Rollup")})
    return {it.subject: it for it in await stream.each(subjects, lambda it: stream.get(last_by_subj=it)) if it}


def removed_by_limits(stream: Stream, gaps: list[Message], held: dict[int, Message]) -> set[int]:
    """Returns the sequences that the cluster would have deleted by now, even if it had never lost a message."""
    config, state = stream.config, stream.state
    largest = max((stored_size(it) for it in gaps), default=0)
    is_full = 0 < config["max_msgs"] <= state["messages"] or 0 < config["max_bytes"] < state["bytes"] + largest
    rolled_up = max((it.sequence for it in held.values() if it.header("Nats-Rollup").lower() == "all"), default=0)
    floor = max(rolled_up, state["first_seq"] if is_full and config["discard"] == "old" else 0)
    counts, oldest = Counter(it.subject for it in held.values()), {it.subject: it for it in reversed(held.values())}

    def is_displaced(message: Message) -> bool:
        first = oldest.get(message.subject)
        if not first or first.sequence < message.sequence:
            return False
        return bool(first.header("Nats-Rollup")) or 0 < config.get("max_msgs_per_subject", -1) <= counts[message.subject]

    return {it.sequence for it in gaps if it.sequence < floor or is_displaced(it)}


def judge_key(message: Message, current: Message, own: Identity | None, fork: Fork) -> str | None:
    """Returns why the message must not replace its key's current value. `own` is set if a run has published that."""
    sequence, timestamp = own or current.identity
    lead = seconds(timestamp) - seconds(message.time)
    if not own and fork.is_older(sequence, timestamp, message):
        return None
    if own and (lead < -MAX_SKEW or (sequence < message.sequence and lead <= 0)):
        return None
    is_in_order = bool(own) or message.sequence <= fork.shared
    return NEWER if lead > MAX_SKEW or (is_in_order and sequence > message.sequence and lead >= 0) else DOUBTFUL


def judge(
    stream: Stream, comparison: Comparison, newest: dict[str, Message], progress: Progress, done: set[int]
) -> Iterator[tuple[Message, str]]:
    """Decides what to do with each missing message. `done` has the sequences that were acknowledged."""
    missing, own, state, fork = comparison.missing, comparison.own, stream.state, progress.fork
    revisions, max_age, now = Counter(it.subject for it in missing), stream.config.get("max_age", 0) / 1e9, stream.now()
    removed = removed_by_limits(stream, [it for it in missing if it.sequence <= fork.shared], comparison.held)
    last = state["last_seq"], state["last_ts"]
    for message in missing:
        written, current, rollup = seconds(message.time), newest.get(message.subject), message.header("Nats-Rollup")
        may_have_newer = current is not None and not fork.is_older(current.sequence, current.time, message)
        # An expired value must still replace the older ones of its key.
        replaces = stream.is_keyed() and (current is not None or revisions[message.subject] > 1)
        is_too_old = 0 < max_age < now - written and message.header("Nats-TTL") != "never"
        if progress.event(message) == "skipped":
            yield message, progress.entries[message.identity]["verdict"]
        elif message.header("Nats-Stream-Source") and stream.config.get("sources"):
            yield message, SOURCED
        elif stream.is_keyed() and current and (skip := judge_key(message, current, own.get(current.sequence), fork)):
            yield message, skip
        elif is_too_old or (0 < ttl_of(message) < now - written and not replaces):
            yield message, EXPIRED
        elif message.sequence in done:
            yield message, ACKNOWLEDGED
        elif message.sequence in removed:
            yield message, REMOVED
        elif rollup.lower() == "all" and state["messages"] and not fork.is_older(*last, message):
            yield message, NO_ROLLUP
        else:
            yield message, NO_ROLLUP if rollup and may_have_newer and not stream.is_keyed() else PUBLISH


def possible_repeats(stream: Stream, comparison: Comparison, fork: Fork, wanted: list[Message]) -> set[int]:
    """Returns the sequences after the fork that the cluster has used for messages that are gone.

    Those were either these very messages, or others that took their sequences after a loss.
    """
    taken = [it.sequence for it in comparison.missing if it.sequence > fork.shared and it.sequence in comparison.held]
    end = min([*taken, *(it for it in comparison.own if it > fork.shared), stream.state["last_seq"] + 1])
    return set() if stream.is_keyed() else {it.sequence for it in wanted if fork.shared < it.sequence < end}


async def find_mappings(stream: Stream, subjects: set[str]) -> dict[str, str] | None:
    """Returns the subjects that the account maps to others, or None if the server doesn't tell.

    A server only traces these messages, and delivers them to nobody. Before 2.11 it would store them.
    """
    client, version = stream.client, stream.client.connected_server_version
    if (version.major, version.minor) < (2, 11):
        return None
    mapped: dict[str, str] = {}
    answers = asyncio.Semaphore(0)

    async def receive(reply: Msg) -> None:
        events = {it["type"]: it for it in json.loads(reply.data)["events"]}
        if "sm" in events and events["sm"]["to"] != events["in"]["subj"]:
            mapped[events["in"]["subj"]] = events["sm"]["to"]
        # Every server on the way answers. The first has received the message from a client, whose kind is 0.
        if events["in"]["kind"] == 0 and not events["in"].get("error"):
            answers.release()

    async def trace(subject: str) -> None:
        await client.publish(subject, headers={"Nats-Trace-Dest": inbox.subject, "Nats-Trace-Only": "true"})
        await asyncio.wait_for(answers.acquire(), TRACE_TIMEOUT)

    inbox = await client.subscribe(client.new_inbox(), cb=receive)
    try:
        await stream.each(list(subjects) * max(1, TRACES // len(subjects)), trace)
    except TimeoutError:
        return mapped or None
    finally:
        await inbox.unsubscribe()
    return mapped


def stream_obstacles(stream: Stream, consumers: list[Json]) -> Iterator[str]:
    config = stream.config
    if config.get("mirror"):
        yield "it is a mirror, so recover the messages into its origin"
    if config.get("sealed"):
        yield "it is sealed"
    if config.get("no_ack"):
        yield "it has no_ack, so nothing could be checked. Clear that until you are done"
    if config.get("allow_msg_counter"):
        yield "it holds counters, whose increments could count twice"
    if stream.name.startswith(("OBJ_", "$MQTT_")):
        yield "it belongs to an object store or to MQTT, whose messages depend on each other"
    for consumer in consumers:
        position, start = consumer["delivered"]["stream_seq"], consumer["config"].get("opt_start_seq", 0)
        if position > stream.state["last_seq"] and position != start - 1:
            yield f"consumer {consumer['name']} is ahead and would skip messages. See metawatch explain consumer-ahead"


def message_obstacle(stream: Stream, consumers: list[Json], message: Message, verdict: str) -> str | None:
    config, transform = stream.config, stream.config.get("subject_transform")
    if transform and matches(transform.get("src") or ">", message.subject):
        return "would be transformed a second time. Remove the subject transform until you are done"
    if not any(matches(it, message.subject) for it in config.get("subjects") or []):
        return "is not on one of the stream's subjects. Add its subject until you are done"
    if message.headers is None:
        return "has a malformed header, which this script cannot send"
    if message.header("Nats-Schedule"):
        return "is a schedule, which could fire again"
    if wire_size(message, headers_to_send(message, verdict)) > stream.max_size():
        return f"is larger than {stream.max_size()} bytes. Raise max_payload or the stream's max_msg_size"
    if config["retention"] == "interest" and not any(receives(it["config"], message.subject) for it in consumers):
        return "has no consumer, so the interest stream would drop it. Create the consumers first"
    return None


async def discards(stream: Stream, plan: Verdicts, newest: dict[str, Message]) -> str | None:
    """Returns the limit at which the stream would delete messages to make room."""
    config, state = stream.config, stream.state
    counts = Counter(message.subject for message, _ in plan)
    guards = [(GUARD, "0" * 10), *([(KEY_GUARD, "0" * 10)] if stream.is_keyed() else [])]
    size = sum(stored_size(it, [*guards, origin_header(stream.name, it, 10**9)]) for it, _ in plan)
    if config["discard"] == "old" and 0 < config["max_msgs"] < state["messages"] + len(plan):
        return "max_msgs"
    if config["discard"] == "old" and 0 < config["max_bytes"] < state["bytes"] + size:
        return "max_bytes"

    async def overflows(subject: str) -> bool:
        info = await stream.ask("STREAM.INFO", subjects_filter=subject) if subject in newest else {"state": {}}
        return bool(sum(info["state"].get("subjects", {}).values()) + counts[subject] > config["max_msgs_per_subject"])

    is_limited = config.get("max_msgs_per_subject", -1) > 0 and not config.get("discard_new_per_subject")
    if is_limited and not stream.is_keyed() and any(await stream.each(list(counts), overflows)):
        return "max_msgs_per_subject"
    return None


def describe(message: Message) -> str:
    markers = {"DEL": "delete marker", "PURGE": "purge marker"}
    reason = message.header("Nats-Marker-Reason")
    kind = markers.get(message.header("KV-Operation"), f"delete marker ({reason})" if reason else f"{message.size} bytes")
    return f"{message.sequence} {message.time} {json.dumps(message.subject)} {kind}"


def show(name: str, verdicts: Verdicts, plan: Verdicts, fork: Fork) -> None:
    path, later = Path(f"{name}.preview"), sum(it.sequence > fork.shared for it, _ in verdicts)
    path.write_text("".join(f"{describe(it)}: {verdict}\n" for it, verdict in verdicts))
    earlier = f" and {len(verdicts) - later} earlier ones" if later < len(verdicts) else ""
    print(f"{later} later messages{earlier}, listed in {path}")
    for verdict, count in Counter(verdict for _, verdict in verdicts).most_common():
        print(f"{count:9} to {verdict}")
    if plan:
        print(f"first: {describe(plan[0][0])}\nlast:  {describe(plan[-1][0])}")


def guarded(stream: Stream, message: Message, headers: Headers, last: int, is_first: bool) -> Headers | None:
    """Adds the condition that the message directly follows the sequence `last`, where that is possible.

    Another publisher's message can take the place of an earlier one in the batch, and so meet that condition. Unless
    it is the first, a message for a key therefore gets the second condition that the key hasn't changed.
    """
    headers = [*headers, (GUARD, str(last))]
    if stream.is_keyed() and not is_first:
        headers.append((KEY_GUARD, str(stream.revisions.get(message.subject, 0))))
    # A stream that stores what this one republishes would apply the guard to itself, and reject the message.
    return None if stream.config.get("republish") or wire_size(message, headers) > stream.max_size() else headers


async def request_while_connected(client: Client, message: Message, headers: RepeatableHeaders | None) -> Msg:
    """nats-py would wait for the whole timeout after it has lost its connection."""
    reply = asyncio.create_task(client.request(message.subject, message.data, TIMEOUT, headers=headers))
    while not (await asyncio.wait([reply], timeout=1))[0]:
        if client.is_closed:
            reply.cancel()
            raise nats.errors.ConnectionClosedError
    return reply.result()


async def send(stream: Stream, progress: Progress, batch: list[tuple[Message, Headers]], last: int) -> list[Json]:
    """Publishes these messages after the sequence `last`, and returns their acknowledgements."""

    async def request(message: Message, headers: Headers, slot: int) -> Json:
        with_guards = guarded(stream, message, headers, slot - 1, is_first=slot == last + 1)
        # Without guards, the next best thing is to look just before replacing a message.
        may_replace = stream.is_keyed() or "Nats-Rollup" in dict(headers)
        if may_replace and not with_guards and (await stream.ask("STREAM.INFO"))["state"]["last_seq"] != slot - 1:
            return {"error": {"err_code": WRONG_LAST_SEQUENCE, "description": "wrong last sequence"}}
        headers = with_guards or headers
        if wire_size(message, marked := [*headers, origin_header(stream.name, message, slot)]) <= stream.max_size():
            headers = marked
        else:
            print(f"Message {message.sequence} has no room for {ORIGIN}, so only {progress.path} shows it as published.")
        sent = RepeatableHeaders(headers) if headers else None
        ack = json.loads((await request_while_connected(stream.client, message, sent)).data)
        if not isinstance(ack, dict) or ack.get("stream") != stream.name:
            raise Stop(f"something other than the stream replies on {message.subject}. Stop it, and run this again")
        return ack

    slots = [(message, headers, slot) for slot, (message, headers) in enumerate(batch, last + 1)]
    progress.record(*(("sending", message, slot) for message, _, slot in slots))
    replies = await asyncio.gather(*(request(*it) for it in slots), return_exceptions=True)
    events: list[tuple[str, Message, int]] = []
    for (message, _, slot), reply in zip(slots, replies, strict=True):
        if isinstance(reply, dict):
            events.append(("stored", message, reply["seq"]) if was_stored(reply) else ("rejected", message, slot))
        elif isinstance(reply, nats.errors.NoRespondersError):
            events.append(("undelivered", message, slot))
    progress.record(*events)
    stored = [(message, slot) for event, message, slot in events if event == "stored"]
    stream.revisions |= {message.subject: slot for message, slot in stored}
    if stream.may_map:
        await check_subjects(stream, progress, stored)

    furthest = max((message.sequence for message, _ in stored), default=0)
    overtaken = [it.sequence for event, it, _ in events if event != "stored" and it.sequence < furthest]
    disorder = f". These messages were overtaken, and will be out of order: {ranges(overtaken, None)}" if overtaken else ""
    for (message, _), reply in zip(batch, replies, strict=True):
        if isinstance(reply, nats.errors.Error | ValueError):
            raise Stop(f"message {message.sequence} got no acknowledgement ({reply}). Run this again{disorder}") from reply
        if isinstance(reply, BaseException):
            raise reply
    if stored != [(message, slot) for message, _, slot in slots[: len(stored)]]:
        raise Stop(BUSY + disorder)
    return [it for it in replies if isinstance(it, dict)]


async def check_subjects(stream: Stream, progress: Progress, stored: list[tuple[Message, int]]) -> None:
    """Reads these messages back, unless they are consumed already, and stops if their subjects have changed."""
    found = await stream.each(stored, lambda it: stream.get(seq=it[1]), is_quiet=True)
    changed = [(message, it) for (message, _), it in zip(stored, found, strict=True) if it and it.subject != message.subject]
    if changed:
        progress.record(*(("mapped", message, it.sequence) for message, it in changed))
        raise Stop(
            f"a subject mapping has changed {changed[0][0].subject} to {changed[0][1].subject}. Delete the cluster's"
            f" messages {ranges((it.sequence for _, it in changed), None)}, remove the mapping, and run this again"
        )


def was_stored(ack: Json) -> bool:
    return "error" not in ack and not ack.get("duplicate")


async def is_retried(stream: Stream, progress: Progress, message: Message, sequence: int) -> bool:
    """Returns whether the message that took this one's Nats-Msg-Id is its publisher's own retry.

    The copy can use an ID twice, further apart than the duplicate window, and the window outlasts a purge.
    """
    if not sequence or sequence in progress.stored:
        return False
    if found := await stream.get(has_data=True, seq=sequence):
        return (found.subject, found.data) == (message.subject, message.data)
    return bool(stream.config["retention"] != "limits")


async def send_alone(stream: Stream, progress: Progress, message: Message, headers: Headers, last: int) -> bool:
    """Returns whether the message was stored, and False if its publisher has already sent it again."""
    [ack] = await send(stream, progress, [(message, headers)], last)
    if ack.get("duplicate"):
        if await is_retried(stream, progress, message, ack["seq"]):
            progress.record(("duplicate", message, last))
            return False
        print(f"Message {message.sequence} goes without its Nats-Msg-Id, which another message has taken.")
        [ack] = await send(stream, progress, [(message, [it for it in headers if it[0] != "Nats-Msg-Id"])], last)
    if "error" in ack:
        rejected = f"message {message.sequence} was rejected: {ack['error']['description']}"
        is_busy = ack["error"].get("err_code") == WRONG_LAST_SEQUENCE
        raise Stop(BUSY if is_busy else f"{rejected}. Correct that, and run this again to resume")
    return True


async def publish(copy: Stream, stream: Stream, progress: Progress, plan: Verdicts) -> int:
    """Publishes in batches, and returns how many messages were stored.

    If a message isn't stored, the guards of those behind it fail, unless another publisher's message has taken its
    sequence. The batches begin with one message, so that a running publisher shows before any can overtake another.
    """
    start, position, published, limit = stream.state["last_seq"], 0, 0, 1
    while position < len(plan):
        last, size, planned = start + published, 0, list[tuple[Message, Headers]]()
        subjects = set[str]()
        for message, verdict in plan[position : position + limit]:
            headers, size = headers_to_send(message, verdict), size + message.size
            # Only a batch's first message is safe from other publishers, unless a key's guard covers all it replaces.
            rollup = dict(headers).get("Nats-Rollup", "").lower()
            is_exposed = (message.subject in subjects or rollup == "all") if stream.is_keyed() else bool(rollup)
            is_guarded = not is_exposed and guarded(stream, message, headers, last + len(planned), is_first=False)
            if planned and (size > BATCH_BYTES or not is_guarded):
                break
            planned.append((message, headers))
            subjects.add(message.subject)
        loaded = await copy.each(planned, lambda it: copy.get(has_data=True, seq=it[0].sequence), is_quiet=True)
        batch = [(message, headers) for message, (_, headers) in zip(loaded, planned, strict=True) if message]
        if len(batch) < len(planned):
            raise Stop("messages have vanished from the copy. Run this again to resume")
        stored = sum(map(was_stored, await send(stream, progress, batch, last)))
        position, published = position + stored, published + stored
        if stored < len(batch):
            published += await send_alone(stream, progress, *batch[stored], last + stored)
            position += 1
        # A run of duplicates would otherwise cost a whole batch each.
        limit = min(BATCH, 2 * stored + 1)
        TICKER.show(f"published {published} of {len(plan)}")
    retried = len(plan) - published
    print(f"Published {published} messages." + (f" Their publishers had already sent {retried} more." if retried else ""))
    return published


def leave_out_doubts(
    stream: Stream, comparison: Comparison, fork: Fork, verdicts: Verdicts, arguments: argparse.Namespace
) -> tuple[Verdicts, list[str]]:
    """Applies the operator's choices where the evidence cannot decide, and returns the choices that are still needed."""
    wanted = [it for it, verdict in verdicts if verdict in (PUBLISH, NO_ROLLUP)]
    gaps = {it.sequence for it in wanted if it.sequence <= fork.shared}
    repeats = possible_repeats(stream, comparison, fork, wanted)
    questions = []
    if gaps and not arguments.gaps:
        questions.append(
            f"the cluster lacks {len(gaps)} messages before the last one that both have: {ranges(gaps)}. If it has lost"
            " them, add --gaps publish, which appends them. If they were deleted or consumed, add --gaps skip"
        )
    if repeats:
        print(f"Consumers may have processed {len(repeats)} messages, whose sequences the cluster has used: {ranges(repeats)}.")
        # Without a message in common, the stream was probably emptied, and has used the sequences for other messages.
        if fork.shared and not arguments.repeats:
            questions.append(
                "if the cluster lost messages before it used those sequences, add --repeats publish."
                " If the copy is merely older, add --repeats skip"
            )
    elif wanted and fork.shared and stream.config["retention"] != "limits":
        known = {it for it in (*comparison.held, *comparison.own) if it > fork.shared}
        if len(known) < stream.state["last_seq"] - fork.shared:
            print("If a run in another directory has published some of these, consumers may have processed them.")
    skips = dict.fromkeys(gaps if arguments.gaps != "publish" else (), GAP)
    skips |= dict.fromkeys(repeats if arguments.repeats == "skip" else (), REPEAT)
    return [(it, skips.get(it.sequence, verdict)) for it, verdict in verdicts], questions


async def find_obstacles(
    stream: Stream, consumers: list[Json], plan: Verdicts, newest: dict[str, Message], allows_discard: bool
) -> list[str]:
    obstacles = list(stream_obstacles(stream, consumers))
    examples = {message_obstacle(stream, consumers, it, verdict): it.sequence for it, verdict in reversed(plan)}
    obstacles += [f"message {sequence} {obstacle}" for obstacle, sequence in examples.items() if obstacle]
    if not allows_discard and (limit := await discards(stream, plan, newest)):
        obstacles.append(f"it would delete its oldest messages to stay within {limit}. Raise that, or add --allow-discard")
    if obstacles:
        return obstacles
    mappings = await find_mappings(stream, {it.subject for it, _ in plan})
    stream.may_map = mappings is None
    if mappings is None:
        print("The server doesn't trace messages, so make sure that no subject mapping of the account changes these.")
    elif mappings:
        source, target = min(mappings.items())
        obstacles.append(f"a subject mapping would change {source} to {target or 'nothing'}. Remove it until you are done")
    return obstacles


@dataclass
class Row:
    """A stream's line in the table. A count is None if the script did not get that far."""

    name: str
    in_copy: int | None = None
    in_cluster: int | None = None
    to_publish: int | None = None
    to_skip: int | None = None
    result: str = FAILED
    notes: list[str] = field(default_factory=list)


def show_table(rows: list[Row]) -> None:
    lines = [["STREAM", "COPY", "CLUSTER", "PUBLISH", "SKIP", "RESULT"]]
    for row in rows:
        counts = ("-" if it is None else str(it) for it in (row.in_copy, row.in_cluster, row.to_publish, row.to_skip))
        lines.append([row.name, *counts, "; ".join([row.result, *row.notes])])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for name, *cells, result in lines:
        print(name.ljust(widths[0]), *map(str.rjust, cells, widths[1:]), result, sep="  ")


async def recover(copy: Stream, stream: Stream, saved_consumers: Path, arguments: argparse.Namespace, row: Row) -> None:
    await copy.refresh()
    row.in_copy = copy.state["messages"]
    # In the other order, a consumer that receives a new message in between would seem to be ahead of the stream.
    consumers = await stream.consumers()
    await stream.refresh()
    row.in_cluster = stream.state["messages"]
    print(f"The copy has {copy.state['messages']} messages, and the cluster has {stream.state['messages']}.")
    progress = Progress(Path(f"{stream.name}.progress"), stream.now, is_preview=not arguments.publish)
    comparison = await compare(copy, stream, progress, arguments)
    missing, fork = comparison.missing, progress.fork
    if fork.shared:
        print(f"The last message that both have is {fork.shared}.")
    elif missing:
        print("No message is in both, so the whole copy counts as later. Consumers may have processed some of it.")
    if comparison.recovered:
        print(f"Earlier runs have published {len(comparison.recovered)} of the copy's messages.")

    newest = await newest_by_subject(stream, missing)
    stream.revisions = {subject: it.sequence for subject, it in newest.items()}
    saved = {it.name: read_consumer(it, copy.state["last_seq"]) for it in saved_consumers.glob("*")}
    if missing and consumers and not saved and not stream.is_keyed():
        print("No consumers were loaded with the copy, so it doesn't show which messages were acknowledged.")
    done = {it.sequence for it in missing if is_acknowledged(it, saved, consumers)}
    skips_done = arguments.skip_acknowledged or stream.config["retention"] != "limits"
    verdicts = list(judge(stream, comparison, newest, progress, done if skips_done else set()))
    verdicts, obstacles = leave_out_doubts(stream, comparison, fork, verdicts, arguments)
    for damage in copy.damage:
        if arguments.skip_unreadable:
            print(f"The copy is damaged, and {damage}.")
            row.notes = ["the copy is damaged"]
        else:
            obstacles.append(f"the copy is damaged, and {damage}. Try another copy, or add --skip-unreadable")
    plan = [(message, verdict) for message, verdict in verdicts if verdict in (PUBLISH, NO_ROLLUP)]
    show(stream.name, verdicts, plan, fork)
    row.to_publish, row.to_skip = len(plan), len(verdicts) - len(plan)
    if plan and not fork.shared and not stream.is_keyed():
        row.notes.append("consumers may get messages again")
    if doubtful := sum(verdict == DOUBTFUL for _, verdict in verdicts):
        row.notes.append(f"compare {doubtful} values in {stream.name}.preview")
    if not stream.is_keyed() and (repeated := sum(it.sequence in done for it, _ in plan)):
        print(f"The copy's consumers have acknowledged {repeated} of these. --skip-acknowledged leaves them out.")
    furthest = max(comparison.recovered, default=0)
    if overtaken := ranges((it.sequence for it, _ in plan if fork.shared < it.sequence < furthest), None):
        print(f"Later messages are published already, so these will be out of order: {overtaken}.")

    obstacles += await find_obstacles(stream, consumers, plan, newest, arguments.allow_discard) if plan else []
    if obstacles:
        row.notes[:0] = dict.fromkeys(f"see {it}" for it in re.findall(r"add (--[a-z-]+)", "\n".join(obstacles)))
        raise Stop("\n  ".join([f"cannot publish to {stream.name}:", *obstacles]))
    if not plan:
        print("There is nothing to publish.")
        row.result = "nothing to publish"
    elif not arguments.publish:
        print("Nothing was published. Add --publish to do that.")
        row.result = "ready"
    else:
        progress.record_plan(comparison.shared, verdicts)
        published = await publish(copy, stream, progress, plan)
        if overtaken:
            raise Stop(f"{stream.name} is recovered, but tell its owners that these messages are out of order: {overtaken}")
        row.result = f"published {published}"


def cluster_options() -> Json:
    variable = os.environ.get
    if not variable("NATS_URL"):
        raise Stop("set NATS_URL and your credentials, because the contexts of the nats CLI are not read")
    servers = [it.strip() if "://" in it else f"nats://{it.strip()}" for it in os.environ["NATS_URL"].split(",")]
    options: Json = {"user": variable("NATS_USER"), "password": variable("NATS_PASSWORD")}
    if variable("NATS_CREDS"):
        options["user_credentials"] = variable("NATS_CREDS")
    if variable("NATS_CA") or variable("NATS_CERT") or any(it.startswith("tls://") for it in servers):
        options["tls"] = ssl.create_default_context(cafile=variable("NATS_CA"))
        servers = [it.replace("nats://", "tls://") for it in servers]
    if variable("NATS_CERT"):
        options["tls"].load_cert_chain(os.environ["NATS_CERT"], variable("NATS_KEY"))
    return options | {"servers": servers}


async def connect(place: str, options: Json) -> Client:
    async def report(error: Exception) -> None:
        print(f"{place}: {error or type(error).__name__}", file=sys.stderr)

    try:
        # A reconnect would send buffered messages at a time that the journal doesn't know.
        return await nats.connect(allow_reconnect=False, max_reconnect_attempts=1, error_cb=report, **options)
    except (OSError, nats.errors.Error) as error:
        raise Stop(f"cannot connect to {place} ({error})") from error


@dataclass
class SavedStream:
    name: str
    directory: Path
    # None if the path doesn't show it.
    account: str | None
    # The contents of backup.json, if this is a backup.
    backup: Json | None


def read_saved_stream(directory: Path) -> SavedStream:
    account = directory.parents[1].name if directory.parent.name == "streams" else None
    if (file := directory / "backup.json").exists():
        try:
            backup = json.loads(file.read_bytes())
            return SavedStream(str(backup["config"]["name"]), directory, None, backup)
        except (ValueError, KeyError, TypeError) as error:
            raise Stop(f"{file} is damaged") from error
    name = directory.name
    # The blocks' checksums depend on the stream's name, and the directory may have been renamed.
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        name = str(json.loads((directory / "meta.inf").read_bytes())["name"])
    return SavedStream(name, directory, account, None)


def find_saved_streams(directory: Path) -> Iterator[SavedStream]:
    """Raises an error for a directory that it cannot list, which could hold streams."""
    entries = {it.name: it for it in directory.iterdir()}
    # A Raft log has the same layout as a stream.
    if directory.name in ("_js_", "lost+found") or entries.keys() & {"peers.idx", "tav.idx"}:
        return
    is_in_store = directory.parent.name == "streams" and not directory.name.startswith(".")
    if is_in_store or entries.keys() & {"backup.json", "meta.inf", "msgs"}:
        yield read_saved_stream(directory)
        return
    for _, entry in sorted(entries.items()):
        if entry.is_dir():
            yield from find_saved_streams(entry)


async def account_of(cluster: Client) -> str:
    try:
        return str(json.loads((await cluster.request("$SYS.REQ.USER.INFO", b"", 5)).data)["data"]["account"])
    except (nats.errors.Error, ValueError, KeyError) as error:
        raise Stop("the cluster doesn't tell this user's account, so name its directory with --account") from error


async def select_streams(cluster: Client, arguments: argparse.Namespace) -> list[SavedStream]:
    directory = arguments.directory.resolve()
    if not directory.is_dir():
        raise Stop(f"{directory} is not a directory. If it is an archive, unpack it first")
    if Path.cwd().is_relative_to(directory):
        raise Stop(f"this writes files to the current directory, so run it outside {directory}")
    found = list(find_saved_streams(directory))
    if accounts := {it.account for it in found if it.account}:
        account = arguments.account or await account_of(cluster)
        if account not in accounts:
            raise Stop(
                f"{directory} has no streams of the account {account}, only of {', '.join(sorted(accounts))}."
                " Connect as a user of that account, or add --account if it has another name now"
            )
        if others := sorted(accounts - {account}):
            print(f"This covers the account {account}. Run it again as a user of each of: {', '.join(others)}.")
        found = [it for it in found if it.account in (account, None)]
    if absent := set(arguments.streams) - {it.name for it in found}:
        raise Stop(f"{directory} has no stream {', '.join(sorted(absent))}")
    found = [it for it in found if it.name in arguments.streams or not arguments.streams]
    if not found:
        raise Stop(f"{directory} has no stream and no backup")
    for name, count in Counter(it.name for it in found).items():
        if count > 1:
            places = ", ".join(str(it.directory) for it in found if it.name == name)
            raise Stop(f"there are several copies of {name}, so take one at a time, the newest first: {places}")
    if not all(it.account for it in found):
        print("The copy doesn't show its account, so make sure that you have connected to the right one.")
    return found


@contextlib.asynccontextmanager
async def standalone_server(binary: str, directory: Path) -> AsyncIterator[Client]:
    """Runs a server on the store in this directory. Its token keeps the machine's other users out."""
    token, log = secrets.token_hex(), directory / "log"
    settings = {"listen": "127.0.0.1:-1", "ports_file_dir": ".", "max_payload": 2**26, "authorization": {"token": token}}
    # The default limit is a share of the free space, which the copy has already used. A sync would compact blocks.
    jetstream = {"store_dir": ".", "max_file_store": 2**60, "sync_interval": "1000h"}
    (directory / "conf").write_text(json.dumps(settings | {"jetstream": jetstream}))
    with log.open("w") as output:
        server = await asyncio.create_subprocess_exec(binary, "-c", "conf", cwd=directory, stdout=output, stderr=output)
    try:
        deadline, urls = time.monotonic() + START_TIMEOUT, list[str]()
        while not urls:
            if server.returncode is not None or time.monotonic() > deadline:
                raise Stop("\n  ".join([f"{binary} did not start:", *log.read_text().splitlines()[-5:]]))
            await asyncio.sleep(0.02)
            TICKER.show("waiting for the standalone server")
            with contextlib.suppress(StopIteration, ValueError):
                urls = json.loads(next(directory.glob(f"*_{server.pid}.ports")).read_bytes())["nats"]
        client = await connect("the standalone server", {"servers": urls, "token": token})
        try:
            yield client
        finally:
            await client.close()
    finally:
        if server.returncode is None:
            server.kill()
        await server.wait()


async def restore_backup(copy: Stream, saved: SavedStream, backup: Json) -> None:
    """Restores it without its limits, retention and sources, which would change its messages."""
    archives = [it for name in ("stream.arc.s2", "stream.tar.s2") if (it := saved.directory / name).exists()]
    if not archives:
        raise Stop(f"{saved.directory} has no archive beside backup.json")
    config = {"name": saved.name, "storage": "file", "subjects": backup["config"].get("subjects") or ["unused"]}
    subject = (await copy.ask("STREAM.RESTORE", config=config, state=backup.get("state", {})))["deliver_subject"]
    with archives[0].open("rb") as archive:
        # An empty chunk ends the upload.
        for chunk in itertools.chain(iter(lambda: archive.read(CHUNK_BYTES), b""), [b""]):
            reply = (await copy.client.request(subject, chunk, TIMEOUT if chunk else START_TIMEOUT)).data
            if reply and (not reply.startswith(b"{") or "error" in json.loads(reply)):
                reason = json.loads(reply)["error"]["description"] if reply.startswith(b"{") else reply.decode()
                raise Stop(f"cannot load the backup ({reason}). One with replicated consumers needs --no-consumers")
    await copy.refresh()
    # A restore leaves out the messages whose TTL has passed.
    shortfall = backup.get("state", {}).get("messages", 0) - copy.state["messages"]
    if shortfall > 0 and not backup["config"].get("allow_msg_ttl"):
        copy.damage.append(f"it has {shortfall} messages fewer than backup.json says")


@contextlib.asynccontextmanager
async def load(saved: SavedStream, binary: str, parallel: int) -> AsyncIterator[Stream]:
    """Serves a second copy of the messages, because a server repairs, expires and deletes what it loads."""
    if (saved.directory / "meta.key").exists():
        raise Stop("the store is encrypted. Load it as `metawatch explain load-copy` says, and use --copy")
    with tempfile.TemporaryDirectory(prefix="republish-", dir=Path.cwd()) as scratch:
        directory = Path(scratch)
        blocks = directory / "jetstream/$G/streams" / saved.name / "msgs"
        if not saved.backup:
            # A standalone server refuses a replicated stream's settings, so the blocks go into a new, plain stream.
            async with standalone_server(binary, directory) as client:
                await Stream(client, saved.name, "the copy", parallel).ask("STREAM.CREATE", name=saved.name)
            shutil.rmtree(blocks)
            blocks.mkdir()
            for file in (saved.directory / "msgs").iterdir():
                await asyncio.to_thread(shutil.copyfile, file, blocks / file.name)
        async with standalone_server(binary, directory) as client:
            copy = Stream(client, saved.name, "the copy", parallel)
            if saved.backup:
                await restore_backup(copy, saved, saved.backup)
            else:
                copy.blocks = saved.directory / "msgs", blocks
            yield copy


def check_name(name: str) -> None:
    if not re.fullmatch(r"[^\s.*>/\\]+", name):
        raise Stop(f"{name!r} is not the name of a stream. That of a bucket is KV_BUCKET")


async def recover_directory(cluster: Client, parallel: int, arguments: argparse.Namespace) -> None:
    """A stream that fails doesn't hold up the others."""
    if not (binary := shutil.which(arguments.nats_server)):
        raise Stop(f"cannot find {arguments.nats_server}. Install your servers' version, or name it with --nats-server")
    rows = []
    for saved in await select_streams(cluster, arguments):
        print(f"\n{saved.name}, from {saved.directory}")
        rows.append(row := Row(saved.name))
        try:
            check_name(saved.name)
            async with load(saved, os.path.abspath(binary), parallel) as copy:
                ours, theirs = copy.client.connected_server_version, cluster.connected_server_version
                if (ours.major, ours.minor) < (theirs.major, theirs.minor):
                    raise Stop(f"{binary} is older than the cluster, and could misread the copy. See --nats-server")
                stream = Stream(cluster, saved.name, "the cluster", parallel)
                await recover(copy, stream, saved.directory / "obs", arguments, row)
        except (Stop, OSError, nats.errors.Error) as error:
            print(f"FAILED: {error}")
    print()
    show_table(rows)
    if failed := [it.name for it in rows if it.result == FAILED]:
        raise Stop(f"the reasons are above for these streams: {', '.join(failed)}")


async def run(arguments: argparse.Namespace) -> None:
    # As after Ctrl-C, the standalone server must stop and the second copy must go.
    if (task := asyncio.current_task()) and os.name == "posix":
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) != signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    for name in arguments.streams:
        check_name(name)
    cluster = await connect("the cluster", cluster_options())
    # The replies in flight must stay below a server's max_pending, which is 64 MB by default.
    parallel = max(1, min(32, 2**25 // cluster.max_payload))
    if arguments.directory:
        await recover_directory(cluster, parallel, arguments)
    else:
        [name] = arguments.streams
        reader = await connect("the standalone server", {"servers": [arguments.copy]})
        copy, stream = Stream(reader, name, "the copy", parallel), Stream(cluster, name, "the cluster", parallel)
        await recover(copy, stream, Path(SAVED_CONSUMERS.format(name)), arguments, Row(name))
        await reader.close()
    await cluster.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("streams", nargs="*", metavar="STREAM", help="only these streams. A bucket's stream is KV_BUCKET")
    source = parser.add_mutually_exclusive_group().add_argument
    source("--from", dest="directory", type=Path, metavar="DIRECTORY", help="a saved store or a backup")
    source("--copy", default="nats://127.0.0.1:4333", metavar="URL", help="your own standalone server (%(default)s)")
    add("--publish", action="store_true", help="publish the messages, instead of only showing them")
    add("--skip-acknowledged", action="store_true", help="skip acknowledged messages under limits retention too")
    add("--allow-discard", action="store_true", help="let a full stream delete its oldest messages")
    choices = ("publish", "skip")
    add("--gaps", choices=choices, help="for messages that the cluster lacks before the last one that both have")
    add("--repeats", choices=choices, help="for later messages that the cluster's consumers may have processed")
    add("--unconfirmed", choices=choices, help="for messages that an interrupted run may have published")
    add("--skip-unreadable", action="store_true", help="publish what is readable in a damaged copy")
    add("--start", type=int, default=1, metavar="SEQUENCE", help="ignore earlier messages, to save time in a large stream")
    add("--account", help="the account's directory in the store, if it is not that of the user's account")
    add("--nats-server", default="nats-server", metavar="PATH", help="the server that reads DIRECTORY (%(default)s)")
    arguments = parser.parse_intermixed_args()
    if len(arguments.streams) != 1 and not arguments.directory:
        parser.error("give either --from DIRECTORY or one STREAM")
    if len(arguments.streams) != 1 and arguments.start > 1:
        parser.error("--start needs one STREAM")
    try:
        asyncio.run(run(arguments))
    except (Stop, OSError, nats.errors.Error) as error:
        sys.exit(f"{parser.prog}: {error}")
    except (KeyboardInterrupt, asyncio.CancelledError):
        sys.exit(f"{parser.prog}: interrupted. Run this again to resume")


if __name__ == "__main__":
    main()
