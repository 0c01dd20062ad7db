"""Finds the reasons why publishing would change, drop or displace messages."""

import asyncio
import json
from collections import Counter
from collections.abc import Iterator

from basics import Json, matches, receives
from messages import (
    GUARD,
    KEY_GUARD,
    Message,
    Verdicts,
    headers_to_send,
    origin_header,
    stored_size,
    wire_size,
)
from nats.aio.msg import Msg
from streams import Stream

# A weighted mapping changes only some messages, so a few subjects are traced repeatedly, up to this many times in all.
TRACES = 256
TRACE_TIMEOUT = 5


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
    if "\N{REPLACEMENT CHARACTER}" in message.subject:
        return "has a subject that is not valid UTF-8, which this script cannot read or send"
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
