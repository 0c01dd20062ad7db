"""Decides which of the missing messages to publish."""

import argparse
import re
from collections import Counter
from collections.abc import Iterator

from basics import MAX_SKEW, ranges, seconds
from comparing import Comparison
from journal import Progress
from messages import (
    ACKNOWLEDGED,
    DOUBTFUL,
    EXPIRED,
    GAP,
    NEWER,
    NO_ROLLUP,
    PUBLISH,
    REMOVED,
    REPEAT,
    SOURCED,
    UNPROVEN,
    Fork,
    Identity,
    Message,
    Verdicts,
    stored_size,
)
from streams import Stream

SECONDS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1, "": 1, "m": 60, "h": 3600}


def ttl_seconds(ttl: str) -> float:
    parts = re.findall(r"([\d.]+)(ns|us|µs|ms|s|m|h|)", ttl)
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
        ttl = message.header("Nats-TTL") if stream.config.get("allow_msg_ttl") else ""
        is_too_old = 0 < max_age < now - written and ttl.lower() != "never"
        if progress.event(message) == "skipped":
            yield message, progress.entries[message.identity]["verdict"]
        elif message.header("Nats-Stream-Source") and stream.config.get("sources"):
            yield message, SOURCED
        elif stream.is_keyed() and current and (skip := judge_key(message, current, own.get(current.sequence), fork)):
            yield message, skip
        elif is_too_old or (0 < ttl_seconds(ttl) < now - written and not replaces):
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
    is_bucket = stream.is_keyed() and stream.config["retention"] == "limits"
    return set() if is_bucket else {it.sequence for it in wanted if fork.shared < it.sequence < end}


def leave_out_doubts(
    stream: Stream, comparison: Comparison, fork: Fork, verdicts: Verdicts, arguments: argparse.Namespace
) -> tuple[Verdicts, list[str]]:
    """Applies the operator's choices where the evidence cannot decide, and returns the choices that are still needed."""
    wanted = [it for it, verdict in verdicts if verdict in (PUBLISH, NO_ROLLUP)]
    gaps = {it.sequence for it in wanted if it.sequence <= fork.shared}
    repeats = possible_repeats(stream, comparison, fork, wanted)
    skips = dict.fromkeys(gaps if arguments.gaps == "skip" else (), GAP)
    skips |= dict.fromkeys(repeats if arguments.repeats == "skip" else (), REPEAT)
    if not comparison.shows_loss and stream.name not in arguments.streams:
        skips = {it.sequence: UNPROVEN for it in wanted} | skips
        return [(it, skips.get(it.sequence, verdict)) for it, verdict in verdicts], []
    questions = []
    if gaps and not arguments.gaps:
        skips |= dict.fromkeys(gaps, GAP)
        questions.append(
            f"the cluster lacks {len(gaps)} messages up to the last one that both have stored: {ranges(gaps)}. If it"
            " has lost them, add --gaps publish, which appends them. If they were deleted or consumed, add --gaps skip"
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
    return [(it, skips.get(it.sequence, verdict)) for it, verdict in verdicts], questions
