"""Publishes messages in their order, and stops if anything else writes to the stream."""

import asyncio
import json
from typing import Any

import nats
from basics import TICKER, TIMEOUT, Json, Stop, ranges
from journal import Progress
from messages import (
    GUARD,
    KEY_GUARD,
    ORIGIN,
    Headers,
    Message,
    Verdicts,
    headers_to_send,
    origin_header,
    wire_size,
)
from nats.aio.client import Client
from nats.aio.msg import Msg
from streams import Stream

BATCH = 256
BATCH_BYTES = 4_000_000
WRONG_LAST_SEQUENCE = 10071
BUSY = "something else publishes to the stream, such as a client or a source. Stop it, and run this again to resume"


class RepeatableHeaders(dict[str, str]):
    """nats-py sends whatever `items` returns, and a plain dict would keep only one value of a repeated header."""

    def __init__(self, pairs: Headers) -> None:
        super().__init__(pairs)
        self.pairs = pairs

    def items(self) -> Any:
        return self.pairs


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

    The copy can use an ID twice, further apart than the duplicate window, and the window outlasts a purge. A retry
    comes after the loss, so a message that both sides have stored is never one.
    """
    if sequence <= progress.fork.shared or sequence in progress.stored:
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
