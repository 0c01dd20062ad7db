#!/usr/bin/env python3
"""Publishes the messages again that are only in a copy of a stream.

Read `metawatch explain late-restore` first, which says when to run it. It needs Python 3.15 or later:

  pip install 'nats-py[nkeys]==2.17.0'
  NATS_URL=nats://host1:4222 NATS_USER=app NATS_PASSWORD=... python3 republish.py ORDERS

Connect as a user in the stream's account, with NATS_URL and either NATS_USER and NATS_PASSWORD, or NATS_CREDS.
For TLS, set NATS_CA, NATS_CERT and NATS_KEY as needed. The contexts of the nats CLI are not read.

Without --publish, it changes nothing on the servers. It lists each later message in STREAM.preview, and records its
progress in STREAM.progress, so run it again in the same directory to resume.

Messages get new sequences and times, so their max_age and TTL begin again. They keep their headers, except
Nats-Expected-*, Nats-Batch-*, Nats-Scheduler and Nats-Schedule-Next. They get new Nats-Expected-* headers, which keep
out duplicates.

A key is only overwritten if the cluster's value is certainly older. If the sequences don't show that, the timestamps
must differ by more than 10 seconds, so the servers' clocks must be closer than that. Check the keys that it skips.

It exits with 1 if it refuses or is interrupted.
"""

import argparse
import asyncio
import base64
import json
import os
import re
import ssl
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import astuple, dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import nats
from nats.aio.client import Client

type Json = dict[str, Any]
type Headers = list[tuple[str, str]]

TIMEOUT = 30
# How many seconds the clocks of two servers may be apart.
MAX_SKEW = 10
BATCH = 256
BATCH_BYTES = 4_000_000
NO_MESSAGE = 10037
WRONG_LAST_SEQUENCE = 10071
GUARD = "Nats-Expected-Last-Sequence"
KEY_GUARD = "Nats-Expected-Last-Subject-Sequence"
# Where `metawatch explain load-copy` puts the copy's consumers.
SAVED_CONSUMERS = "reader/jetstream/$G/streams/{}/saved-obs"
SECONDS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "": 1, "m": 60, "h": 3600}
BUSY = "something else publishes to the stream. Stop it, and run this again to resume"

PUBLISH = "publish"
NO_ROLLUP = "publish without Nats-Rollup, which could delete newer messages"
NEWER = "skip, because the key was written or deleted later"
DOUBTFUL = "skip, because the cluster's value may be newer. Compare the two"
ACKNOWLEDGED = "skip, because the copy's consumers have acknowledged it"
EXPIRED = "skip, because it has passed its max_age or TTL"
SOURCED = "skip, because it was sourced from another stream"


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


@dataclass
class Fork:
    """Where the histories of the copy and the cluster part. Deleted messages can hide the exact sequence."""

    # The last message that both have, or 0.
    shared: int
    # The first sequence after that where the cluster's message cannot be one that the copy ever had.
    diverged: int

    def is_older(self, sequence: int, timestamp: str, message: Message) -> bool:
        """Returns whether the cluster's message with this sequence and time certainly precedes one of the copy's."""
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
    dropped = ["Nats-Expected-", "Nats-Batch-", "Nats-Scheduler", "Nats-Schedule-Next"]
    dropped += ["Nats-Rollup"] if verdict == NO_ROLLUP else []
    return [(key, value) for key, value in message.headers or [] if not key.startswith(tuple(dropped))]


def content(message: Message) -> tuple[str, bytes, Headers]:
    """Returns what publishing a message again never changes."""
    return message.subject, message.data, [it for it in headers_to_send(message, NO_ROLLUP) if it[0] != "Nats-Msg-Id"]


def wire_size(message: Message, headers: Headers) -> int:
    lines = "".join(f"{key}: {value}\r\n" for key, value in headers)
    return message.size + (len(f"NATS/1.0\r\n{lines}\r\n".encode()) if headers else 0)


def seconds(timestamp: str) -> float:
    return datetime.fromisoformat(timestamp).timestamp()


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

    async def read(self, first: int, last: int) -> list[Message]:
        """Returns the messages in this range without their payloads. The server jumps over deleted sequences."""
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


class Progress:
    """A journal with a line before and after each publish, so that only the last batch can be in doubt."""

    def __init__(self, path: Path, clock: Callable[[], float]) -> None:
        self.path, self.clock = path, clock
        text = path.read_text() if path.exists() else ""
        # A full disk can cut off the last line.
        complete = text[: text.rfind("\n") + 1]
        if complete != text:
            os.truncate(path, len(complete))
        # The latest entry for each sequence of the copy.
        self.entries: dict[int, Json] = {}
        # For each sequence that the script has written in the cluster, the message's sequence in the copy.
        self.stored: dict[int, int] = {}
        self.remember([json.loads(line) for line in complete.splitlines()])
        # Publishing can remove the messages that show the fork, so a resumed run takes it from the journal.
        self.fork = next((Fork(*it["fork"]) for it in self.entries.values()), Fork(0, 0))

    def remember(self, entries: list[Json]) -> None:
        self.entries |= {it["seq"]: it for it in entries}
        self.stored |= {it["slot"]: it["seq"] for it in entries if it["event"] == "stored"}

    def record(self, *events: tuple[str, Message, int]) -> None:
        """Each event has a slot, which is the sequence that the message got in the cluster, or was meant to get."""
        common = {"at": int(self.clock()), "fork": astuple(self.fork)}
        entries = [
            {"event": event, "seq": it.sequence, "time": it.time, "slot": slot, **common} for event, it, slot in events
        ]
        with self.path.open("a") as file:
            file.write("".join(json.dumps(it) + "\n" for it in entries))
        self.remember(entries)

    def unsettled(self) -> list[Json]:
        return [it for it in self.entries.values() if it["event"] in ("sending", "rejected")]


async def settle(copy: Stream, stream: Stream, progress: Progress) -> None:
    """Finds out which of the messages without an acknowledgement were stored."""
    last, highest = stream.state["last_seq"], max(it["slot"] for it in progress.entries.values())
    for entry in progress.unsettled():
        message, slot = await copy.get(has_data=True, seq=entry["seq"]), entry["slot"]
        if not message:
            continue
        if slot > last or slot in progress.stored:
            is_stored = False
        elif found := await stream.get(has_data=True, seq=slot):
            # Even after a rejection, which an earlier attempt causes if it arrives late.
            is_stored = content(found) == content(message)
        else:
            # It was consumed. If nothing was written beyond the batch or after its time, the batch filled the slot.
            is_recent = abs(seconds(stream.state["last_ts"]) - entry["at"]) < 2 * TIMEOUT
            is_stored = entry["event"] == "sending" and last <= highest and is_recent
            if entry["event"] == "sending" and not is_stored:
                print(f"Others may have published meanwhile, so message {message.sequence} may arrive twice.")
        progress.record(("stored" if is_stored else "rejected", message, slot))


async def remaining_messages(copy: Stream, stream: Stream, progress: Progress) -> list[Message]:
    """Returns the later messages that earlier runs have not dealt with."""
    furthest = max(progress.entries)
    message = await copy.get(seq=furthest)
    is_same = message.time == progress.entries[furthest]["time"] if message else furthest < copy.state["first_seq"]
    if not is_same or stream.state["last_seq"] < max(progress.stored, default=0):
        raise Stop(f"{progress.path} is about another copy or stream. To start from the beginning, move it away")
    await settle(copy, stream, progress)
    print(f"Earlier runs have published {len(progress.stored)} messages, according to {progress.path}.")
    unsettled = {it["seq"] for it in progress.unsettled()}
    messages = await copy.read(min(unsettled, default=furthest + 1), copy.state["last_seq"])
    return [it for it in messages if it.sequence in unsettled or it.sequence not in progress.entries]


async def later_messages(copy: Stream, stream: Stream) -> tuple[list[Message], Fork]:
    """Returns the copy's messages after the last one that has the same sequence and time in the cluster."""
    state, differing = stream.state, [copy.state["last_seq"] + 1]

    async def is_shared(message: Message) -> bool:
        # A drained queue still knows the time of its last message.
        if (message.sequence, message.time) == (state["last_seq"], state["last_ts"]):
            return True
        found = state["first_seq"] <= message.sequence <= state["last_seq"] and await stream.get(seq=message.sequence)
        if found and found.time != message.time:
            differing.append(message.sequence)
        return bool(found and found.time == message.time)

    if (copy.state["last_seq"], copy.state["last_ts"]) == (state["last_seq"], state["last_ts"]):
        return [], Fork(0, 0)
    later: list[Message] = []
    last, count, first = copy.state["last_seq"], 256, max(copy.state["first_seq"], 1)
    while last >= first:
        messages = await copy.read(max(first, last - count + 1), last)
        shared = [index for index, it in enumerate(await stream.each(messages, is_shared)) if it]
        if shared:
            sequence = messages[shared[-1]].sequence
            print(f"The last message that both have is {sequence}.")
            return messages[shared[-1] + 1 :] + later, Fork(sequence, min(it for it in differing if it > sequence))
        later, last, count = messages + later, last - count, count * 2
    print("No message is in both, so the whole copy counts as later. Consumers may have processed some of it.")
    return later, Fork(0, 0)


def ttl_of(message: Message) -> float:
    parts = re.findall(r"([\d.]+)([a-zµ]*)", message.header("Nats-TTL"))
    return sum(float(number) * SECONDS[unit] for number, unit in parts)


async def newest_by_subject(stream: Stream, later: list[Message]) -> dict[str, Message]:
    """Returns the cluster's last message on each subject where publishing could replace it."""
    is_limited = stream.is_keyed() or stream.config.get("max_msgs_per_subject", -1) > 0
    subjects = list({it.subject for it in later if is_limited or it.header("Nats-Rollup")})
    return {it.subject: it for it in await stream.each(subjects, lambda it: stream.get(last_by_subj=it)) if it}


def judge(
    stream: Stream, later: list[Message], newest: dict[str, Message], progress: Progress, done: set[int]
) -> Iterator[tuple[Message, str]]:
    """Decides what to do with each message. `done` has the sequences that were acknowledged."""
    revisions, max_age, now = Counter(it.subject for it in later), stream.config.get("max_age", 0) / 1e9, stream.now()
    state, fork, own = stream.state, progress.fork, progress.stored
    last = state["last_seq"], state["last_ts"]
    for message in later:
        written, current, rollup = seconds(message.time), newest.get(message.subject), message.header("Nats-Rollup")
        may_have_newer = current is not None and not fork.is_older(current.sequence, current.time, message)
        # An expired value must still replace the older ones of its key.
        replaces = stream.is_keyed() and (current is not None or revisions[message.subject] > 1)
        is_too_old = 0 < max_age < now - written and message.header("Nats-TTL") != "never"
        if message.header("Nats-Stream-Source") and stream.config.get("sources"):
            yield message, SOURCED
        elif stream.is_keyed() and current and own.get(current.sequence, 0) > message.sequence:
            yield message, NEWER
        elif stream.is_keyed() and current and current.sequence not in own and may_have_newer:
            yield message, NEWER if seconds(current.time) > written + MAX_SKEW else DOUBTFUL
        elif is_too_old or (0 < ttl_of(message) < now - written and not replaces):
            yield message, EXPIRED
        elif message.sequence in done:
            yield message, ACKNOWLEDGED
        elif rollup.lower() == "all" and state["messages"] and not fork.is_older(*last, message):
            yield message, NO_ROLLUP
        else:
            yield message, NO_ROLLUP if rollup and may_have_newer and not stream.is_keyed() else PUBLISH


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


async def discards(stream: Stream, plan: list[tuple[Message, str]], newest: dict[str, Message]) -> str | None:
    """Returns the limit at which the stream would delete messages to make room."""
    config, state = stream.config, stream.state
    counts = Counter(message.subject for message, _ in plan)
    # File storage adds up to 34 bytes to each message, and the guards are headers.
    guards = [(GUARD, "0" * 10), *([(KEY_GUARD, "0" * 10)] if stream.is_keyed() else [])]
    size = sum(wire_size(it, [*(it.headers or []), *guards]) + len(it.subject) + 34 for it, _ in plan)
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


def show(name: str, verdicts: list[tuple[Message, str]], plan: list[tuple[Message, str]], is_resumed: bool) -> None:
    path, listed = Path(f"{name}.preview"), {str(it.sequence) for it, _ in verdicts}
    # A resumed run doesn't look at the messages that earlier runs have skipped, and this is their only record.
    earlier = path.read_text().splitlines(keepends=True) if is_resumed and path.exists() else []
    skipped = [it for it in earlier if ": skip, because" in it and it.split()[0] not in listed]
    path.write_text("".join([*skipped, *(f"{describe(it)}: {verdict}\n" for it, verdict in verdicts)]))
    if skipped:
        print(f"Earlier runs have skipped {len(skipped)} messages, which are still listed in {path}.")
    print(f"{len(verdicts)} later messages, listed in {path}")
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


async def send(stream: Stream, progress: Progress, batch: list[tuple[Message, Headers]], last: int) -> list[Json]:
    """Publishes these messages after the sequence `last`, and returns their acknowledgements."""

    async def request(message: Message, headers: Headers, slot: int) -> Json:
        with_guards = guarded(stream, message, headers, slot - 1, is_first=slot == last + 1)
        # Without guards, the next best thing is to look just before replacing a message.
        may_replace = stream.is_keyed() or "Nats-Rollup" in dict(headers)
        if may_replace and not with_guards and (await stream.ask("STREAM.INFO"))["state"]["last_seq"] != slot - 1:
            return {"error": {"err_code": WRONG_LAST_SEQUENCE, "description": "wrong last sequence"}}
        headers = with_guards or headers
        try:
            sent = RepeatableHeaders(headers) if headers else None
            ack = json.loads((await stream.client.request(message.subject, message.data, TIMEOUT, headers=sent)).data)
        except (nats.errors.Error, ValueError) as error:
            raise Stop(f"message {message.sequence} got no acknowledgement ({error}). Run this again") from error
        if not isinstance(ack, dict) or ack.get("stream") != stream.name:
            raise Stop(f"something other than the stream replies on {message.subject}. Stop it, and run this again")
        return ack

    slots = [(message, headers, slot) for slot, (message, headers) in enumerate(batch, last + 1)]
    progress.record(*(("sending", message, slot) for message, _, slot in slots))
    acks = await asyncio.gather(*(request(*it) for it in slots))
    outcomes = list(zip(slots, acks, strict=True))
    progress.record(
        *(("stored", it, ack["seq"]) if was_stored(ack) else ("rejected", it, slot) for (it, _, slot), ack in outcomes)
    )
    stream.revisions |= {it.subject: ack["seq"] for (it, _, _), ack in outcomes if was_stored(ack)}
    stored = [(slot, ack["seq"]) for (_, _, slot), ack in outcomes if was_stored(ack)]
    if stored != [(slot, slot) for _, _, slot in slots[: len(stored)]]:
        raise Stop(BUSY)
    return acks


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


async def publish(copy: Stream, stream: Stream, progress: Progress, plan: list[tuple[Message, str]]) -> None:
    """Publishes in batches. If a message isn't stored, the guards of those behind it fail, so none overtakes it."""
    start, position, published, limit = stream.state["last_seq"], 0, 0, BATCH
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


async def recover(copy: Stream, stream: Stream, arguments: argparse.Namespace) -> None:
    await copy.refresh()
    # In the other order, a consumer that receives a new message in between would seem to be ahead of the stream.
    consumers = await stream.consumers()
    await stream.refresh()
    print(f"The copy has {copy.state['messages']} messages, and the cluster has {stream.state['messages']}.")
    progress = Progress(Path(f"{stream.name}.progress"), stream.now)
    if progress.entries:
        later = await remaining_messages(copy, stream, progress)
    else:
        later, progress.fork = await later_messages(copy, stream)

    newest = await newest_by_subject(stream, later)
    stream.revisions = {subject: it.sequence for subject, it in newest.items()}
    directories = Path(SAVED_CONSUMERS.format(stream.name)).glob("*")
    saved = {it.name: read_consumer(it, copy.state["last_seq"]) for it in directories}
    if later and consumers and not saved and not stream.is_keyed():
        print("No consumers were loaded with the copy, so it doesn't show which messages were acknowledged.")
    done = {it.sequence for it in later if is_acknowledged(it, saved, consumers)}
    skips_done = arguments.skip_acknowledged or stream.config["retention"] != "limits"
    verdicts = list(judge(stream, later, newest, progress, done if skips_done else set()))
    plan = [(message, verdict) for message, verdict in verdicts if verdict in (PUBLISH, NO_ROLLUP)]
    show(stream.name, verdicts, plan, is_resumed=bool(progress.entries))
    if not plan:
        print("There is nothing to publish.")
        return
    if not stream.is_keyed() and (repeated := sum(it.sequence in done for it, _ in plan)):
        print(f"The copy's consumers have acknowledged {repeated} of these. --skip-acknowledged leaves them out.")

    obstacles = list(stream_obstacles(stream, consumers))
    examples = {message_obstacle(stream, consumers, it, verdict): it.sequence for it, verdict in reversed(plan)}
    obstacles += [f"message {sequence} {obstacle}" for obstacle, sequence in examples.items() if obstacle]
    if not arguments.allow_discard and (limit := await discards(stream, plan, newest)):
        obstacles.append(f"it would delete its oldest messages to stay within {limit}. Raise that, or add --allow-discard")
    if obstacles:
        raise Stop("\n  ".join([f"cannot publish to {stream.name}:", *obstacles]))
    if arguments.publish:
        await publish(copy, stream, progress, plan)
    else:
        print("Nothing was published. Add --publish to do that.")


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


async def run(arguments: argparse.Namespace) -> None:
    if not re.fullmatch(r"[^\s.*>/\\]+", arguments.stream):
        raise Stop(f"{arguments.stream!r} is not the name of a stream. That of a bucket is KV_BUCKET")
    cluster = await connect("the cluster", cluster_options())
    reader = await connect("the standalone server", {"servers": [arguments.copy]})
    # The replies in flight must stay below a server's max_pending, which is 64 MB by default.
    parallel = max(1, min(32, 2**25 // cluster.max_payload))
    copy = Stream(reader, arguments.stream, "the copy", parallel)
    await recover(copy, Stream(cluster, arguments.stream, "the cluster", parallel), arguments)
    await cluster.close()
    await reader.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("stream", metavar="STREAM", help="the stream's name, which is KV_BUCKET for a bucket")
    add("--publish", action="store_true", help="publish the messages, instead of only showing them")
    add("--skip-acknowledged", action="store_true", help="skip acknowledged messages under limits retention too")
    add("--allow-discard", action="store_true", help="let a full stream delete its oldest messages")
    add("--copy", default="nats://127.0.0.1:4333", metavar="URL", help="the standalone server (%(default)s)")
    try:
        asyncio.run(run(parser.parse_args()))
    except (Stop, OSError, nats.errors.Error) as error:
        sys.exit(f"{parser.prog}: {error}")
    except KeyboardInterrupt:
        sys.exit(f"{parser.prog}: interrupted. Run this again to resume")


if __name__ == "__main__":
    main()
