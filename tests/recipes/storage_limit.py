"""The runbook for SERVER_019, once a stream without limits has filled the storage limit of every server."""

import asyncio
import contextlib
import json
import shutil
from functools import partial

import nats
from recipes import ALL, FIVE, Operator, Recipe
from saved_streams import publish
from servers import Failed, until, version_of
from write_errors import STREAMS, finish, wait_for_page

LIMIT, RAISED = "20M", "1G"
MESSAGE = bytes(100_000)
# These versions can start their Raft send queue before the system account is set (`setSystemAccount`). The server
# then sends no Raft messages until its next restart.
STARTS_CUT_OFF = tuple(f"2.10.{patch}" for patch in range(23, 30))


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


async def restart_while_cut_off(operator: Operator, server: str) -> None:
    """Follows SERVER_019 for a server that has just started. On other versions, such a server fails the recipe."""
    servers, other = operator.servers, next(name for name in ALL if name != server)

    async def is_in_contact() -> bool:
        _, answer = await servers.attempt(f"metawatch ok-to-stop {other}")
        if f"{server} is not keeping up with the meta leader" not in answer:
            return True
        if f"META_001: {server} is running, but the leader has lost contact with it" not in answer:
            return False
        _, answer = await servers.attempt(f"metawatch ok-to-stop {server}")
        operator.notes.append(f"{server} started cut off, and was restarted after: {answer.splitlines()[0]}")
        await servers.stop(server)
        await servers.start(server)
        await asyncio.sleep(10)
        return False

    if version_of(servers.binary) in STARTS_CUT_OFF:
        await until(f"the meta leader hears from {server}", is_in_contact)


async def restart(operator: Operator, server: str) -> None:
    await operator.servers.stop(server)
    await operator.servers.start(server)
    await asyncio.sleep(10)
    await restart_while_cut_off(operator, server)


async def restart_in_allowed_order(operator: Operator, servers: tuple[str, ...], options: str = "") -> None:
    """Restarts whichever server gets an OK, and tries the last one first."""
    remaining, order = list(reversed(servers)), []

    async def has_restarted_one() -> bool:
        for server in remaining:
            if (await operator.servers.attempt(f"metawatch ok-to-stop {server} {options}"))[0]:
                await restart(operator, server)
                remaining.remove(server)
                order.append(server)
                return True
        return False

    while remaining:
        await until(f"one of {remaining} may stop", has_restarted_one)
    operator.notes.append(f"ok-to-stop allowed {order}")


async def restart_each(operator: Operator, first: tuple[str, ...] = ()) -> None:
    """Each server restarts with a higher limit. The servers in `first` fill up before the others, and so are behind."""
    await fill(operator, "file", first)
    operator.servers.limits["max_file_store"] = RAISED
    # An R1 memory consumer cannot get more replicas while the streams are down.
    await restart_in_allowed_order(operator, ALL, "--keep-messages=false")
    await resume(operator)


async def reload_all(operator: Operator, storage: str) -> None:
    """A reload raises the limit of every server."""
    await fill(operator, storage)
    operator.servers.limits[f"max_{storage}_store"] = RAISED
    operator.servers.reload_routes(ALL)
    await resume(operator)


async def lower_max_bytes(operator: Operator) -> None:
    # Without a leader, the edit takes effect but gets no reply.
    await operator.servers.attempt("nats stream edit BULK --max-bytes 5MB --force", "app")
    await resume(operator)


async def keep_less(operator: Operator) -> None:
    """A lower `max_bytes` ends the outage without a restart."""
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


async def fill_server(operator: Operator, server: str, messages: int = 10**6) -> None:
    """Fills one server through an R1 stream, up to its limit or with this many messages."""
    name = f"EXTRA{server}"
    await operator.application.insist(f"STREAM.CREATE.{name}", {"name": name, "placement": {"tags": [server]}})
    await asyncio.sleep(1)
    for _ in range(messages):
        if "error" in json.loads((await operator.application.client.request(name, MESSAGE, 10)).data):
            break


async def add_idle_stream(operator: Operator) -> None:
    await operator.application.insist("STREAM.CREATE.IDLE", {"name": "IDLE", "num_replicas": 3})
    config = {"durable_name": "reader", "ack_policy": "none"}
    await operator.application.insist("CONSUMER.DURABLE.CREATE.IDLE.reader", {"stream_name": "IDLE", "config": config})
    await operator.messages_on_leader("IDLE")


async def may_stop(operator: Operator, server: str) -> bool:
    """Waits as the manual says, so that an answer which flaps counts as an OK."""
    is_allowed, answer = await operator.servers.attempt(f"metawatch ok-to-stop {server} --wait 60s 2>/dev/null")
    operator.notes.append(answer.splitlines()[0])
    return is_allowed


async def replace_disks(operator: Operator) -> None:
    """The operator takes "a larger disk" for a new one. The first server cannot refill, so no other may follow."""
    replaced = []
    await fill(operator, "file")
    operator.servers.limits["max_file_store"] = RAISED
    for server in ("s1", "s2"):
        if await may_stop(operator, server):
            await operator.servers.stop(server)
            shutil.rmtree(operator.servers.store(server))
            await operator.servers.start(server)
            await asyncio.sleep(10)
            replaced.append(server)
    if replaced != ["s1"]:
        raise Failed(f"ok-to-stop allowed new disks for {replaced}")
    await lower_max_bytes(operator)


async def repair_trailing_replicas(operator: Operator) -> None:
    """Follows META_106. On 2.10, replicas can keep trailing their leaders, by too little to show under traffic."""

    async def last_sequences(name: str) -> set[int]:
        return {state["last_seq"] for state in (await operator.replica_states(name)).values()}

    await operator.gate("s3")
    await restart(operator, "s3")
    for stream in operator.streams():
        stream.is_paused = True
    await asyncio.sleep(5)
    trailing = [stream for stream in operator.streams() if len(await last_sequences(stream.name)) > 1]
    for stream in operator.streams():
        stream.is_paused = False
    for stream in trailing:
        leader = (await operator.application.insist(f"STREAM.INFO.{stream.name}"))["cluster"]["leader"]
        operator.notes.append(f"s3 stayed behind in {stream.name}, so the replica of {leader} was copied")
        await operator.copy_from(leader, stream)
    await operator.restore_consumers()


async def fill_during_catch_up(operator: Operator, count: int) -> None:
    """s3 fills up halfway through a catch-up of this many messages, and then the others fill up too."""
    servers, application = operator.servers, operator.application
    await add_idle_stream(operator)
    await fill_server(operator, "s3", 175)
    await servers.stop("s3")
    await operator.messages_on_leader("IDLE")
    for _ in range(count):
        await publish(application, "IDLE", bytes(50_000))
    await application.writes_again()
    await servers.start("s3")
    await asyncio.sleep(20)
    await restart_while_cut_off(operator, "s3")
    await asyncio.gather(fill_server(operator, "s1"), fill_server(operator, "s2"))
    await asyncio.sleep(25)
    servers.limits["max_file_store"] = RAISED


async def expect_deliveries(operator: Operator, count: int) -> None:
    await asyncio.sleep(15)
    reader = await operator.application.client.jetstream().pull_subscribe_bind("reader", "IDLE")
    received = 0
    with contextlib.suppress(TimeoutError):
        while received < count:
            received += len(await reader.fetch(count, 20))
    if received < count:
        raise Failed(f"a consumer missed {count - received} of {count} messages")


async def repair_idle_stream(operator: Operator) -> None:
    if len({state["last_seq"] for state in (await operator.replica_states("IDLE")).values()}) > 1:
        operator.notes.append("s3 stayed behind, so the leader's replica was copied as for META_106")
        for replicas in (1, 3):
            await operator.edit_one("IDLE", f"--replicas {replicas}")
            await asyncio.sleep(10)


async def restart_all_after_catch_up(operator: Operator) -> None:
    """Before 2.12, s3 would be elected although it lacks messages, so `ok-to-stop` must let another go first."""
    await fill_during_catch_up(operator, 120)
    await restart_in_allowed_order(operator, ALL)
    await expect_deliveries(operator, 120)
    await repair_trailing_replicas(operator)
    await repair_idle_stream(operator)
    await resume(operator)


async def restart_one_that_was_catching_up(operator: Operator) -> None:
    """s3 restarts first, without an OK. Before 2.12, it is then elected although it lacks messages."""
    servers, application = operator.servers, operator.application
    await fill_during_catch_up(operator, 120)
    await restart(operator, "s3")
    sequences = {server: state["last_seq"] for server, state in (await operator.replica_states("IDLE")).items()}
    leader = (await application.ask("STREAM.INFO.IDLE")).get("cluster", {}).get("leader")
    operator.notes.append(f"the replicas stopped at {sorted(sequences.items())}, and the leader is {leader}")
    if is_allowed := await may_stop(operator, "s2"):
        await restart(operator, "s2")
    else:
        await servers.stop("s3")
        for server in ("s1", "s2"):
            await servers.insist(f"nats stream edit EXTRA{server} --max-bytes 1MB --force")
        await application.writes_again()
        await operator.messages_on_leader("IDLE")
        await servers.start("s3")
    await expect_deliveries(operator, 120)
    if not is_allowed:
        await repair_trailing_replicas(operator)
    await repair_idle_stream(operator)
    await operator.gate("s1")
    await restart(operator, "s1")
    await resume(operator)


async def restart_five(operator: Operator) -> None:
    """Five full servers restart with a higher limit."""
    await asyncio.gather(*(fill_server(operator, server) for server in FIVE))
    await wait_for_page(operator)
    await asyncio.sleep(25)
    operator.servers.limits["max_file_store"] = RAISED
    await restart_in_allowed_order(operator, FIVE)
    await resume(operator)


async def purge_beside_a_full_follower(operator: Operator) -> None:
    """A follower ignores a purge because it is full, and then restarts."""
    await add_idle_stream(operator)
    for _ in range(100):
        await publish(operator.application, "IDLE", b"message")
    # A full leader would carry out the purge.
    await operator.let_lead("s1", "stream", "IDLE")
    await fill_server(operator, "s3")
    await asyncio.sleep(25)
    await operator.servers.insist("nats stream purge IDLE --force")
    # META_107 waits for 30 s.
    await asyncio.sleep(45)
    counts = {server: state["messages"] for server, state in (await operator.replica_states("IDLE")).items()}
    if counts != {"s1": 0, "s2": 0, "s3": 100}:
        raise Failed(f"s3 has not ignored the purge: {counts}")
    if "explain rebuild" in json.dumps(operator.events):
        raise Failed("META_107 advises rebuilding the correct replicas")
    operator.servers.limits["max_file_store"] = RAISED
    await operator.gate("s3")
    await restart(operator, "s3")
    await resume(operator)
    await operator.expect_equal_replicas()


FILE_LIMIT = partial(Recipe, streams=STREAMS, limits={"max_file_store": LIMIT})
MEMORY_LIMIT = partial(Recipe, streams=STREAMS, limits={"max_memory_store": LIMIT})
# An empty disk loses R1 streams, and leaves gaps in interest streams.
R3_FILE_LIMIT = partial(FILE_LIMIT, streams=tuple((kind, "file", 3) for kind in ("LIMITS", "QUEUE", "JOBS", "KV")))
STORAGE_LIMIT_RECIPES = {
    "limit-restart": FILE_LIMIT(restart_each),
    "limit-restart-behind": FILE_LIMIT(partial(restart_each, first=("s3",)), since=(2, 12)),
    "limit-new-disk": R3_FILE_LIMIT(replace_disks),
    "limit-order": R3_FILE_LIMIT(restart_all_after_catch_up),
    "limit-elected": R3_FILE_LIMIT(restart_one_that_was_catching_up),
    # Five times the usual limit would exceed that of the account.
    "limit-five": R3_FILE_LIMIT(restart_five, servers=FIVE, routes=FIVE, servers_left=5, limits={"max_file_store": "15M"}),
    "limit-purge": R3_FILE_LIMIT(purge_beside_a_full_follower),
    "limit-reload": FILE_LIMIT(partial(reload_all, storage="file"), since=(2, 12)),
    "limit-edit": FILE_LIMIT(keep_less),
    "memory-limit-reload": MEMORY_LIMIT(partial(reload_all, storage="memory"), since=(2, 12)),
    "memory-limit-all": MEMORY_LIMIT(partial(restart_while_allowed, first=("s3",))),
    "memory-limit-two": MEMORY_LIMIT(partial(restart_while_allowed, first=("s2", "s3"))),
}
