"""What a busy system adds to the application: buckets whose keys are overwritten, and short-lived consumers."""

import asyncio
import base64
import contextlib
import itertools
import json
from collections.abc import AsyncIterator

import nats
from recipes import Operator
from servers import Failed

# Their replica counts. The R1 bucket is on s3.
BUCKETS = {"KV_BUSY1": 1, "KV_BUSY3": 3}
KEYS = 10
BUSY_STREAMS = tuple((kind, "file", count) for kind in ("LIMITS", "QUEUE", "JOBS", "KV", "SWITCHED") for count in (1, 3))


class Traffic:
    def __init__(self, operator: Operator) -> None:
        self.application = operator.application
        # How many keys of each bucket are still being written. 0 also stops the consumers.
        self.keys = KEYS
        # The last acknowledged value, by bucket and subject.
        self.values: dict[tuple[str, str], int] = {}
        self.is_running = True

    async def overwrite(self, bucket: str) -> None:
        """Writes each key on the condition that it hasn't changed, like `nats kv update`, if its revision is known."""
        revisions: dict[str, int] = {}
        for number in itertools.takewhile(lambda _: self.is_running, itertools.count()):
            await asyncio.sleep(0.05)
            if number % KEYS < self.keys:
                subject = f"$KV.{bucket[3:]}.key{number % KEYS}"
                revision = revisions.pop(subject, None)
                headers = {"Nats-Expected-Last-Subject-Sequence": str(revision)} if revision else None
                with contextlib.suppress(nats.errors.Error):
                    reply = await self.application.client.request(subject, str(number).encode(), 2, headers=headers)
                    if "error" not in (ack := json.loads(reply.data)):
                        self.values[bucket, subject], revisions[subject] = number, ack["seq"]

    async def come_and_go(self) -> None:
        for number in itertools.takewhile(lambda _: self.is_running, itertools.count()):
            await asyncio.sleep(1)
            if self.keys:
                config = {"ack_policy": "explicit", "inactive_threshold": 3 * 10**9, "num_replicas": 1 + number % 2 * 2}
                request = {"stream_name": "KV_BUSY3", "config": config}
                await self.application.ask(f"CONSUMER.CREATE.KV_BUSY3.watch{number}", request)

    async def pause(self) -> None:
        self.keys = 0
        await asyncio.sleep(3)

    async def expect_values(self) -> None:
        for (bucket, subject), value in self.values.items():
            found = await self.application.insist(f"STREAM.MSG.GET.{bucket}", {"last_by_subj": subject})
            if (stored := int(base64.b64decode(found["message"]["data"]))) < value:
                raise Failed(f"{subject} is {stored}, although {value} was acknowledged")


@contextlib.asynccontextmanager
async def busy(operator: Operator) -> AsyncIterator[Traffic]:
    """Fails if a key is older afterwards than its last acknowledged value. Pause the traffic to expose that."""
    traffic = Traffic(operator)
    for name, replicas in BUCKETS.items():
        config = {"name": name, "subjects": [f"$KV.{name[3:]}.>"], "max_msgs_per_subject": 1, "num_replicas": replicas}
        placement = {"placement": {"tags": ["s3"]}} if replicas == 1 else {}
        await operator.application.insist(f"STREAM.CREATE.{name}", config | {"deny_delete": True} | placement)
    tasks = asyncio.gather(traffic.come_and_go(), *map(traffic.overwrite, BUCKETS))
    try:
        yield traffic
        await traffic.expect_values()
        operator.notes.append(f"{len(traffic.values)} overwritten keys have their last values")
    finally:
        traffic.is_running = False
        await tasks
