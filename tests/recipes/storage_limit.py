"""The runbook for SERVER_019, once a stream without limits has filled the storage limit of every server."""

import asyncio
import contextlib
import json
from functools import partial

import nats
from recipes import ALL, Operator, Recipe
from saved_streams import publish
from servers import until
from write_errors import STREAMS, finish, wait_for_page

LIMIT, RAISED = "20M", "1G"
MESSAGE = bytes(100_000)


async def add_memory_consumer(operator: Operator) -> None:
    """Its Raft log is in memory, although its stream has file storage."""
    stream = operator.streams("LIMITS", 3)[0]
    config = stream.consumer_configs["now"] | {"mem_storage": True}
    await operator.application.insist(f"CONSUMER.DELETE.{stream.name}.now")
    request = {"stream_name": stream.name, "config": config}
    created = await operator.application.insist(f"CONSUMER.DURABLE.CREATE.{stream.name}.now", request)
    stream.consumer_configs["now"] = created["config"]
    await operator.application.writes_again()


async def fill(operator: Operator, storage: str, first: tuple[str, ...] = ()) -> None:
    """The `first` servers reach their limit early. If there are two of them, the third never does."""
    application = operator.application

    async def are_full() -> bool:
        with contextlib.suppress(nats.errors.Error):
            while "error" not in json.loads((await application.client.request("BULK", MESSAGE, 2)).data):
                pass
        field = "storage" if storage == "file" else storage
        ask = "nats request '$SYS.REQ.SERVER.PING.JSZ' '' --raw --replies 3"
        full = await operator.servers.run(f"{ask} | jq '.data | .{field} > .config.max_{field}'")
        return full.count("true") == (2 if len(first) == 2 else 3)

    await add_memory_consumer(operator)
    for server in first:
        config = {"name": f"EXTRA{server}", "storage": storage, "placement": {"tags": [server]}}
        await application.insist(f"STREAM.CREATE.EXTRA{server}", config)
        for _ in range(30):
            await publish(application, f"EXTRA{server}", MESSAGE)
    await application.insist("STREAM.CREATE.BULK", {"name": "BULK", "storage": storage, "num_replicas": 3})
    await until("the servers are over their limit", are_full)
    await wait_for_page(operator)
    # The leaders step down once they have lost contact with their followers.
    await asyncio.sleep(25)
    sequences = {server: state["last_seq"] for server, state in (await operator.replica_states("BULK")).items()}
    operator.notes.append(f"the replicas stopped at {sorted(sequences.items())}")


async def resume(operator: Operator) -> None:
    await finish(operator)
    for stream in operator.streams():
        stream.refused = 0


async def restart(operator: Operator, server: str) -> None:
    await operator.servers.stop(server)
    await operator.servers.start(server)
    await asyncio.sleep(10)


async def restart_each(operator: Operator, first: tuple[str, ...] = ()) -> None:
    await fill(operator, "file", first)
    operator.servers.limits["max_file_store"] = RAISED
    for server in reversed(ALL):
        await operator.gate(server)
        await restart(operator, server)
    await resume(operator)


async def reload_all(operator: Operator, storage: str) -> None:
    await fill(operator, storage)
    operator.servers.limits[f"max_{storage}_store"] = RAISED
    operator.servers.reload_routes(ALL)
    await resume(operator)


async def lower_max_bytes(operator: Operator) -> None:
    # Without a leader, the edit takes effect but gets no reply.
    await operator.servers.attempt("nats stream edit BULK --max-bytes 5MB --force", "app")
    await resume(operator)


async def keep_less(operator: Operator) -> None:
    await fill(operator, "file")
    await lower_max_bytes(operator)


async def restart_while_allowed(operator: Operator, first: tuple[str, ...]) -> None:
    """At the memory limit, each restart discards a copy, so `ok-to-stop` must refuse before anything is lost."""
    restarted = []
    await fill(operator, "memory", first)
    operator.servers.limits["max_memory_store"] = RAISED
    for server in ALL:
        if (await operator.servers.attempt(f"metawatch ok-to-stop {server} --wait 20s"))[0]:
            await restart(operator, server)
            restarted.append(server)
    operator.notes.append(f"ok-to-stop allowed {restarted}")
    await lower_max_bytes(operator)


FILE_LIMIT = partial(Recipe, streams=STREAMS, limits={"max_file_store": LIMIT})
MEMORY_LIMIT = partial(Recipe, streams=STREAMS, limits={"max_memory_store": LIMIT})
STORAGE_LIMIT_RECIPES = {
    "limit-restart": FILE_LIMIT(restart_each),
    "limit-restart-behind": FILE_LIMIT(partial(restart_each, first=("s3",))),
    "limit-reload": FILE_LIMIT(partial(reload_all, storage="file"), since=(2, 12)),
    "limit-edit": FILE_LIMIT(keep_less),
    "memory-limit-reload": MEMORY_LIMIT(partial(reload_all, storage="memory"), since=(2, 12)),
    "memory-limit-all": MEMORY_LIMIT(partial(restart_while_allowed, first=("s3",))),
    "memory-limit-two": MEMORY_LIMIT(partial(restart_while_allowed, first=("s2", "s3"))),
}
