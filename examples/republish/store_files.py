"""Reads the files of a saved store, for what a standalone server doesn't report."""

import itertools
import json
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from basics import Json, receives
from messages import Message

# A record in a block begins with its length and sequence, whose highest bits are flags.
RECORD_START = struct.Struct("<IQ")
MIN_RECORD_BYTES = 30
HAS_HEADERS = 1 << 31
ERASED = 1 << 63
TOMBSTONE = 1 << 62
COMPRESSED = b"cmp"
INDEX_MAGIC = b"\x0b"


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


def shortfall_against_index(saved: Path, state: Json) -> int:
    """Returns how many more messages the saved index.db counts than a server has loaded, or 0 if it is outdated.

    A server that finds blocks missing or shorter rebuilds its index, and reports that nowhere. The layout is that of
    `_writeFullState` in nats-server, and ends with the checksums of the last record and of the index itself.
    """
    try:
        index = (saved / "index.db").read_bytes()
        messages, _, _, _, last_sequence = itertools.islice(varints(index[2:]), 5)
    except (FileNotFoundError, ValueError):
        return 0
    if not index.startswith(INDEX_MAGIC) or state["last_seq"] > last_sequence:
        return 0
    if newest := max(saved.glob("*.blk"), key=lambda it: (len(it.name), it.name), default=None):
        # A tombstone that the index doesn't know stands for messages that were removed after the index was written.
        sequences, _ = read_block(newest)
        if sequences and sequences[-1] & TOMBSTONE and not newest.read_bytes().endswith(index[-16:-8]):
            return 0
    return max(0, messages - int(state["messages"]))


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
