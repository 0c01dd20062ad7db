"""Finds the messages that the copy has and the cluster lacks."""

import argparse
from dataclasses import dataclass, field

from basics import MAX_SKEW, Stop, ranges, seconds
from journal import Progress, settle
from messages import Fork, Identity, Message
from store_files import dropped_records, shortfall_against_index
from streams import Stream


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
    # Whether the cluster has certainly lost messages. If not, it may have lost them, or consumed or deleted them.
    shows_loss: bool = False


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
        if not unreadable and not remarks and (shortfall := shortfall_against_index(copy.blocks[0], state)):
            copy.damage.append(f"it has {shortfall} messages fewer than its index.db says, so blocks may be missing")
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
        progress.is_of_another_stream
        or stream.state["last_seq"] < max([*stored, *(it.sequence for it in once_shared)], default=0)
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
        raise Stop(
            f"the stream was replaced or reset since {progress.path} was written, or that file belongs to a stream"
            " in another account or cluster. To start again, move the file away, or use another directory"
        )
    # Publishing can remove the messages that show the fork.
    progress.fork = max([*(Fork(*it["fork"]) for it in earlier), fork], key=lambda it: it.shared)
    await settle(copy, stream, progress, messages, arguments.unconfirmed)

    marked = {it.sequence: origin for it in held.values() if (origin := it.origin(stream.name)) != it.identity}
    present = {(it.origin(stream.name), it.subject) for it in held.values()}
    result = Comparison(own=progress.stored | marked, held=held)
    for message in messages:
        twin, is_journaled = held.get(message.sequence), progress.event(message) in ("stored", "duplicate")
        if message.sequence in seen or (twin and twin.identity == message.identity):
            result.shared.append(message)
        elif is_journaled or (message.origin(stream.name), message.subject) in present:
            result.recovered.add(message.sequence)
        else:
            result.missing.append(message)
    # A stream never moves its sequence back or uses one twice. Publishing can hide both, so an earlier run counts too.
    result.shows_loss = (
        stream.state["last_seq"] < copy.state["last_seq"]
        or any(it.sequence in held for it in result.missing)
        or bool(result.recovered)
    )
    # Damage to the copy does no harm where the cluster has the message.
    if unreadable := unreadable - {it for it in held if it <= progress.fork.shared}:
        copy.damage.append(f"these messages are unreadable: {ranges(unreadable, None)}")
    return result
