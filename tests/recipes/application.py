"""The application that judges a recipe. It writes all the time, and at the end reads back what was acknowledged.

Each consumer has its own subject. Workers take their messages at once, but leave a few without an acknowledgement
until the end. `later` is a backlog that is read only at the end, so every replica must hold all of it.
"""

import asyncio
import contextlib
import itertools
import json
from collections import defaultdict
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import nats
from nats.aio.client import Client
from nats.aio.msg import Msg
from servers import MAX_FILE, Failed, Servers, until

# The last three have interest retention, and differ in what the operator does for them during a recipe: nothing,
# stop their publishers, or switch them to limits retention.
KINDS = ("LIMITS", "QUEUE", "KV", "INTEREST", "PAUSED", "SWITCHED")
# JOBS is a work queue whose workers keep up, so it is mostly empty and keeps replacing its block file.
RETENTION = {"LIMITS": "limits", "KV": "limits", "NOACK": "limits", "QUEUE": "workqueue", "JOBS": "workqueue"}
# Messages a second. A replica of an interest stream skips messages only for a moment, so those get more.
RATES = {"INTEREST": 25, "SWITCHED": 25}
RATE = 5
# So many messages of each worker wait for their acknowledgement throughout a recipe.
WITHHELD = 2
# These idle streams of one replica on s3 bring the account to 40 % of its limit.
ARCHIVES = tuple(f"ARCHIVE{number}" for number in range(8))
ARCHIVED = 10
# A removal resets only some R1 consumers, so it takes many to notice.
IDLE_CONSUMERS = tuple(f"idle{number}" for number in range(30))


@dataclass
class Stream:
    kind: str
    storage: str
    replicas: int
    is_paused: bool = False
    # How many messages were refused for lack of room.
    refused: int = 0
    # The configurations that the stream and its consumers must have after the recipe.
    config: dict[str, Any] = field(default_factory=dict)
    consumer_configs: dict[str, dict[str, Any]] = field(default_factory=dict)
    acknowledged: dict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    received: set[int] = field(default_factory=set)

    @property
    def name(self) -> str:
        return f"{self.kind}_{self.storage}_{self.replicas}"

    @property
    def prefix(self) -> str:
        return "$KV." + self.name.removeprefix("KV_") if self.kind == "KV" else self.name

    @property
    def workers(self) -> dict[str, int]:
        """The `num_replicas` of each worker's consumer. Only under limits retention may it differ from the stream's."""
        if self.replicas > 1 and RETENTION.get(self.kind) == "limits":
            return {"now": 3, "inherits": 0, "single": 1}
        return {"now": self.replicas, "inherits": 0}

    def lost(self) -> dict[str, int]:
        """Counts the lost messages of each consumer that has any."""
        return {name: len(lost) for name, sent in self.acknowledged.items() if (lost := sent - self.received)}


async def connect(servers: Servers, user: str) -> Client:
    async def ignore(_: Exception) -> None:
        pass

    login: dict[str, Any] = {"user": user, "password": user}
    if servers.has_operator:
        login = {"user_credentials": servers.environment(user)["NATS_CREDS"]}
    return await nats.connect(servers.urls, max_reconnect_attempts=-1, reconnect_time_wait=1, error_cb=ignore, **login)


class Application:
    def __init__(self, client: Client, replicas: tuple[int, ...], streams: tuple[tuple[str, str, int], ...]) -> None:
        self.client = client
        self.streams = [Stream(*each) for each in streams or itertools.product(KINDS, ("file", "memory"), replicas)]
        # A stream with `no_ack` promises nothing to a publisher, so these are idle and only their settings count.
        self.idle_streams = [Stream("NOACK", "file", count) for count in replicas]
        self.withholds_acks = True
        self.tasks: list[asyncio.Task[None]] = []
        # The client can swallow the cancellation of a task, so each one ends by itself.
        self.is_running = True

    async def ask(self, subject: str, body: object = None) -> dict[str, Any]:
        """Returns the reply of the JetStream API; an empty one if there is none, or an error."""
        try:
            reply = await self.client.request(f"$JS.API.{subject}", json.dumps(body).encode() if body else b"", 3)
        except nats.errors.Error:
            return {}
        answer: dict[str, Any] = json.loads(reply.data)
        return {} if "error" in answer else answer

    async def insist(self, subject: str, body: object = None) -> dict[str, Any]:
        answer: dict[str, Any] = {}

        async def succeeds() -> bool:
            answer.update(await self.ask(subject, body))
            return bool(answer)

        await until(subject, succeeds)
        return answer

    async def start(self) -> None:
        for stream in self.streams + self.idle_streams:
            await self.create(stream)
        for stream in self.streams:
            self.tasks.append(asyncio.create_task(self.write(stream)))
            for worker in (*stream.workers, "later") if stream.kind == "JOBS" else stream.workers:
                await self.read(stream, worker)

    async def fill_archives(self) -> None:
        message = b"x" * (MAX_FILE * 40 // 100 // len(ARCHIVES) // ARCHIVED)

        async def is_stored(name: str) -> bool:
            # A new stream has no responders until its subscription has reached our server.
            with contextlib.suppress(nats.errors.NoRespondersError):
                return bool(await self.client.request(name, message, 10))
            return False

        for name in ARCHIVES:
            await self.insist(f"STREAM.CREATE.{name}", {"name": name, "placement": {"tags": ["s3"]}})
            await self.insist(f"STREAM.UPDATE.{name}", {"name": name})
            for _ in range(ARCHIVED):
                await until(f"{name} stores a message", partial(is_stored, name))

    async def create(self, stream: Stream) -> None:
        config: dict[str, object] = {
            "name": stream.name,
            "subjects": [f"{stream.prefix}.>"],
            "retention": RETENTION.get(stream.kind, "interest"),
            "storage": stream.storage,
            "num_replicas": stream.replicas,
            "no_ack": stream.kind == "NOACK",
            "deny_delete": stream.kind == "KV",
        }
        if stream.kind == "KV":
            config |= {"max_msgs_per_subject": 5, "discard": "new", "allow_rollup_hdrs": True, "allow_direct": True}
        # A stream of one replica begins on s3, and may then move anywhere.
        placement = {"placement": {"tags": ["s3"]}} if stream.replicas == 1 else {}
        await self.insist(f"STREAM.CREATE.{stream.name}", config | placement)
        if placement:
            await self.insist(f"STREAM.UPDATE.{stream.name}", config)
        stream.config = (await self.insist(f"STREAM.INFO.{stream.name}"))["config"]
        for name, replicas in (stream.workers | {"later": 0}).items():
            consumer = {
                "name": name,
                "durable_name": name,
                "filter_subject": f"{stream.prefix}.{name}.*",
                "ack_policy": "explicit",
                "ack_wait": 5 * 10**9,
                "max_ack_pending": -1,
                "num_replicas": replicas,
            }
            request = {"stream_name": stream.name, "config": consumer}
            created = await self.insist(f"CONSUMER.DURABLE.CREATE.{stream.name}.{name}", request)
            stream.consumer_configs[name] = created["config"]

    async def write(self, stream: Stream) -> None:
        workers = itertools.cycle(stream.workers)
        for number in itertools.takewhile(lambda _: self.is_running, itertools.count()):
            await asyncio.sleep(1 / RATES.get(stream.kind, RATE))
            if stream.is_paused:
                continue
            part = next(workers) if number % 4 == 0 else "later"
            with contextlib.suppress(nats.errors.Error):
                reply = await self.client.request(f"{stream.prefix}.{part}.{number}", b"message", 2)
                if "error" not in json.loads(reply.data):
                    stream.acknowledged[part].add(number)
                stream.refused += b"resource" in reply.data

    async def read(self, stream: Stream, consumer: str) -> None:
        withheld: set[int] = set()

        async def take(message: Msg) -> None:
            if not message.reply.startswith("$JS.ACK."):
                return
            number = int(message.subject.rsplit(".", 1)[1])
            if len(withheld) < WITHHELD and stream.kind != "JOBS":
                withheld.add(number)
            if not (self.withholds_acks and number in withheld):
                stream.received.add(number)
                await message.ack()

        async def pull() -> None:
            subject = f"$JS.API.CONSUMER.MSG.NEXT.{stream.name}.{consumer}"
            while self.is_running:
                with contextlib.suppress(nats.errors.Error):
                    await self.client.publish(subject, b'{"batch":5000,"expires":2000000000}', inbox)
                await asyncio.sleep(2)

        inbox = self.client.new_inbox()
        await self.client.subscribe(inbox, cb=take)
        self.tasks.append(asyncio.create_task(pull()))

    @contextlib.asynccontextmanager
    async def expecting_positions(self, stream: Stream, except_on: str) -> AsyncIterator[None]:
        """Adds R1 consumers that acknowledge one message each, and fails if any has forgotten that afterwards."""

        async def acknowledges_one(name: str) -> bool:
            # A new consumer has no responders until its subscriptions have reached our server.
            with contextlib.suppress(nats.errors.Error):
                reader = await self.client.jetstream().pull_subscribe_bind(name, stream.name)
                await (await reader.fetch(1, 10))[0].ack_sync(10)
                return True
            return False

        survivors = []
        for name in IDLE_CONSUMERS:
            config = {"durable_name": name, "ack_policy": "explicit", "num_replicas": 1}
            request = {"stream_name": stream.name, "config": config}
            created = await self.insist(f"CONSUMER.DURABLE.CREATE.{stream.name}.{name}", request)
            stream.consumer_configs[name] = created["config"]
            await until(f"{name} acknowledges a message", partial(acknowledges_one, name))
            if created["cluster"]["leader"] != except_on:
                survivors.append(name)
        yield
        infos = [await self.insist(f"CONSUMER.INFO.{stream.name}.{name}") for name in survivors]
        if reset := sum(info["ack_floor"]["stream_seq"] == 0 for info in infos):
            raise Failed(f"{reset} of {len(survivors)} R1 consumers on other servers have lost their positions")

    async def pass_readers(self, stream: Stream) -> None:
        """Lets readers come and go under traffic. One replica keeps their messages."""
        subject = f"{stream.prefix}.passing"
        # When a consumer goes, the servers clean up only from its position on. A late start makes one miss all.
        start = {"deliver_policy": "by_start_sequence", "opt_start_seq": 10**9}
        request = {"stream_name": stream.name, "config": {"filter_subject": subject, "ack_policy": "explicit"} | start}

        async def come_and_go() -> None:
            for number in range(3):
                await self.insist(f"CONSUMER.CREATE.{stream.name}.passing{number}", request)
                await asyncio.sleep(0.2)
                await self.ask(f"CONSUMER.DELETE.{stream.name}.passing{number}")

        readers = asyncio.create_task(come_and_go())
        while not readers.done():
            for _ in range(3):
                await self.client.publish(subject, b"message")
            await asyncio.sleep(0.002)
        await readers

    async def read_backlog_once(self, stream: Stream) -> None:
        """Works off the backlog so far. A new one grows afterwards."""
        stream.acknowledged["earlier"] = stream.acknowledged.pop("later")
        reader = await self.client.jetstream().pull_subscribe_bind("later", stream.name)

        async def has_read_all() -> bool:
            with contextlib.suppress(TimeoutError):
                for message in await reader.fetch(5000, 2):
                    stream.received.add(int(message.subject.rsplit(".", 1)[1]))
                    await message.ack()
            return "earlier" not in stream.lost()

        await until(f"the backlog of {stream.name} is read", has_read_all)
        await reader.unsubscribe()
        stream.acknowledged["later"] -= stream.received

    def forget(self) -> None:
        """Gives up the messages so far, after a fault that destroyed their only copy."""
        for stream in self.streams:
            for numbers in stream.acknowledged.values():
                numbers.clear()

    async def writes_again(self) -> None:
        """Waits until each stream whose publisher runs has acknowledged ten more messages."""
        goals = [(it, len(it.acknowledged["later"]) + 10) for it in self.streams if not it.is_paused]

        async def have_grown() -> bool:
            return all(len(stream.acknowledged["later"]) >= goal for stream, goal in goals)

        try:
            await until("every stream takes messages", have_grown)
        except Failed as failure:
            stuck = [stream.name for stream, goal in goals if len(stream.acknowledged["later"]) < goal]
            raise Failed(f"{failure}: {stuck}") from None

    async def read_backlogs(self) -> None:
        """Reads until all has arrived, or nothing more for longer than a redelivery takes."""
        self.withholds_acks = False
        for stream in self.streams:
            await self.read(stream, "later")
        missing, idle = None, 0
        while missing != 0 and idle < 20:
            await asyncio.sleep(1)
            before, missing = missing, sum(sum(stream.lost().values()) for stream in self.streams)
            idle = idle + 1 if missing == before else 0

    async def close(self) -> None:
        self.is_running = False
        await asyncio.gather(*self.tasks, return_exceptions=True)
        with contextlib.suppress(OSError, nats.errors.Error):
            await self.client.close()
