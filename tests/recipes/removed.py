"""The procedure `rejoin` for a server that is removed while its process is alive and its R1 streams are busy."""

import asyncio
import contextlib
import json
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

import nats
from bad_copies import in_pod
from manual import block
from recipes import AFTER_A_LOSS, Operator, Recipe
from saved_streams import publish_again, reader, recreate_consumers_ahead
from servers import Failed, group, until

STREAMS = (("LIMITS", "file", 1), ("QUEUE", "file", 1), ("LIMITS", "file", 3))
# An R1 stream whose publisher is a client of s3, so that it keeps growing during a partition.
BUSY = "BUSY"
# What the manual tells the reader to look for in `metawatch history`.
REMOVAL = "removed from the meta group"

Step = Callable[[Operator], Awaitable[None]]


@contextlib.asynccontextmanager
async def publishing_on_s3(operator: Operator) -> AsyncIterator[list[int]]:
    """Publishes to the busy stream until the context ends, and yields the acknowledged sequences."""
    acknowledged: list[int] = []
    is_running = True

    async def publish() -> None:
        while is_running:
            await asyncio.sleep(0.01)
            with contextlib.suppress(nats.errors.Error):
                ack = json.loads((await client.request(BUSY, b"message", 2)).data)
                if "error" in ack:
                    continue
                # The stream has been reassigned, and starts again from sequence 1 on another server.
                if acknowledged and ack["seq"] <= acknowledged[-1]:
                    return
                acknowledged.append(ack["seq"])

    async def ignore(_: Exception) -> None:
        pass

    async def is_busy() -> bool:
        return len(acknowledged) >= 1000

    await operator.application.insist(f"STREAM.CREATE.{BUSY}", {"name": BUSY, "placement": {"tags": ["s3"]}})
    await operator.application.insist(f"STREAM.UPDATE.{BUSY}", {"name": BUSY})
    url = operator.servers.urls[2]
    client = await nats.connect(url, user="app", password="app", allow_reconnect=False, error_cb=ignore)
    publisher = asyncio.create_task(publish())
    try:
        await until(f"{BUSY} takes messages", is_busy)
        yield acknowledged
    finally:
        is_running = False
        await publisher
        with contextlib.suppress(OSError, nats.errors.Error):
            await client.close()


async def ask_s1(operator: Operator, command: str) -> str:
    return (await operator.servers.attempt(f"NATS_URL={operator.servers.urls[0]} {command}"))[1]


async def await_page(operator: Operator) -> None:
    async def has_paged() -> bool:
        return "s3 is offline" in await ask_s1(operator, "metawatch history")

    await until("the page about s3", has_paged)


async def leave_running(operator: Operator) -> None:
    """Only moves the meta leader away, because the `nats` CLI doesn't remove the leader."""

    async def another_leads() -> bool:
        if "leader s3" not in await ask_s1(operator, "metawatch view"):
            return True
        await operator.servers.attempt("nats server cluster step-down --force")
        return False

    await until("another server leads the meta group", another_leads)
    await operator.gate("s3")


async def freeze(operator: Operator) -> None:
    operator.servers.processes["s3"].send_signal(signal.SIGSTOP)
    await await_page(operator)


async def partition(operator: Operator) -> None:
    """Drops the packets of every route to and from s3, in both directions. Its clients still reach it."""
    s1, s2, s3 = (operator.servers.ports[name][1] for name in ("s1", "s2", "s3"))
    await operator.servers.run(f"""nft 'table ip partition {{
        chain output {{
            type filter hook output priority 0
            meta skgid {group("s3")} tcp dport {{ {s1}, {s2} }} ct mark set 1
        }}
        chain input {{ type filter hook input priority 0; ct mark 1 drop; tcp dport {s3} drop; tcp sport {s3} drop; }}
    }}'""")
    await await_page(operator)


async def repair_network(operator: Operator) -> None:
    await operator.servers.run("nft delete table ip partition")


async def is_peer(operator: Operator) -> bool:
    group_table = (await ask_s1(operator, "metawatch view")).split("servers that are not in a meta group")[0]
    if "PEER" not in group_table:
        raise Failed(f"`view` shows no peers:\n{group_table}")
    return "\n  s3 " in group_table


async def remove(operator: Operator, fault: Step) -> None:
    """Removes s3 during a fault, and checks the ways in which the manual recognizes a removal."""

    async def is_no_peer() -> bool:
        return not await is_peer(operator)

    await fault(operator)
    await until("`view` lists s3 as a peer", partial(is_peer, operator))
    remove_peer = f"nats --server {operator.servers.urls[0]} server cluster peer-remove s3 --force"
    await operator.servers.insist(remove_peer, "admin")
    await asyncio.sleep(15)
    if REMOVAL not in (await ask_s1(operator, "metawatch history")).lower():
        raise Failed("the history does not show the removal")
    await until("`view` no longer lists s3 as a peer", is_no_peer, 10)
    if fault is leave_running:
        await operator.expect_refusal("s3", "explain rejoin")


def has_copy(operator: Operator, stream: str) -> bool:
    return any(operator.servers.store("s3").glob(f"jetstream/APP/streams/{stream}/msgs/*.blk"))


async def recover(operator: Operator, saved: str, last_acknowledged: int, deleted: set[str]) -> None:
    """Checks the saved copy of the busy stream, restores the application's streams, and waits for s3 to rejoin."""
    if BUSY not in deleted:
        async with reader(operator.servers, BUSY, f"{saved}/APP/streams/{BUSY}") as copy:
            state = (await copy.insist(f"STREAM.INFO.{BUSY}"))["state"]
        if not state["messages"] == state["last_seq"] >= last_acknowledged:
            raise Failed(f"{last_acknowledged} messages were acknowledged, but the saved store has {state}")
        operator.notes.append(f"the saved store has all {last_acknowledged} acknowledged messages of {BUSY}")
    await until("`view` lists s3 as a peer again", partial(is_peer, operator), 600)
    streams = [stream for stream in operator.streams(replicas=1) if stream.name not in deleted]
    for stream in streams:
        stream.is_paused = True
    await recreate_consumers_ahead(operator, or_all_of=tuple(stream.name for stream in streams))
    for stream in streams:
        await publish_again(operator, stream.name, f"{saved}/APP/streams/{stream.name}")
        stream.is_paused = False
    await operator.await_catch_up(AFTER_A_LOSS)


async def rejoin(operator: Operator, fault: Step) -> None:
    """Kills the removed server and saves its store, before anything lets it reach the others."""
    servers = operator.servers
    values = {"FILE": "s3.conf", "PID": str(servers.processes["s3"].pid), "STORE_DIR": "s3", "BACKUP_DIR": "saved"}
    r1_streams = (BUSY, *(stream.name for stream in operator.streams(replicas=1)))
    async with publishing_on_s3(operator) as acknowledged:
        await remove(operator, fault)
        deleted = {name for name in r1_streams if not has_copy(operator, name)}
        await servers.run(block("rejoin", "FILE.off", **values))
        await servers.run(block("rejoin", "kill -KILL", **values))
        await servers.processes.pop("s3").wait()
    if deleted:
        # The procedure warns that a running server can delete its streams during the removal, and cannot undo that.
        if fault is not leave_running:
            raise Failed(f"s3 has deleted {deleted} without reaching the others")
        operator.notes.append(f"s3 deleted {sorted(deleted)} during its removal")
        for stream in operator.streams(replicas=1):
            if stream.name in deleted:
                stream.acknowledged.clear()
    # This is what a supervisor would run.
    if "no such file" not in (await servers.attempt(f"timeout 10 {servers.binary} -c s3.conf"))[1]:
        raise Failed("a supervisor can start the server with its old store")
    await servers.run(block("rejoin", "BACKUP_DIR", **values))
    if fault is partition:
        await repair_network(operator)
    await servers.start("s3")
    await recover(operator, "saved/jetstream", acknowledged[-1], deleted)


async def rejoin_in_a_pod(operator: Operator, reconnects: bool = False) -> None:
    """Moves the store aside under a partitioned server.

    If it `reconnects` before its pod is deleted, it gets the acks for the streams that have replaced its own. A work
    queue then deletes the jobs with the same sequences from the files that it still has open.
    """
    servers = operator.servers
    async with publishing_on_s3(operator) as acknowledged:
        await remove(operator, partition)
        has_moved, output = await in_pod(operator, block("rejoin", "kubectl exec").replace("/data", "s3"))
        if not has_moved:
            raise Failed(output)
        last_acknowledged = acknowledged[-1]
    if reconnects:
        await repair_network(operator)
        await asyncio.sleep(60)
    await servers.stop("s3")
    await servers.start("s3")
    if not reconnects:
        await repair_network(operator)
    _, output = await in_pod(operator, block("rejoin", "old.tgz").replace("/data", "s3"))
    if "complete" not in output:
        raise Failed(output)
    [saved] = servers.store("s3").parent.glob("old-*")
    await recover(operator, str(saved), last_acknowledged, set())


async def reconnect_with_the_old_store(operator: Operator) -> None:
    """The control for `rejoin`: repairs the network first, and expects the server to delete its only copy."""

    async def has_deleted() -> bool:
        return not has_copy(operator, BUSY)

    async with publishing_on_s3(operator) as acknowledged:
        await remove(operator, partition)
    if await has_deleted():
        raise Failed("the copy was gone before the network was repaired")
    await repair_network(operator)
    began = asyncio.get_running_loop().time()
    await until(f"s3 deletes {BUSY}", has_deleted)
    seconds = asyncio.get_running_loop().time() - began
    operator.notes.append(f"s3 deleted {acknowledged[-1]} messages of {BUSY} {seconds:.0f} s after the repair")
    await operator.servers.stop("s3", signal.SIGKILL)
    await operator.servers.run("rm -r s3/jetstream")
    await operator.servers.start("s3")
    await operator.await_catch_up(AFTER_A_LOSS)


REMOVED_RECIPES = {
    "removed-running": Recipe(partial(rejoin, fault=leave_running), streams=STREAMS),
    "removed-frozen": Recipe(partial(rejoin, fault=freeze), streams=STREAMS),
    "removed-partitioned": Recipe(partial(rejoin, fault=partition), streams=STREAMS, has_own_network=True),
    "removed-pod": Recipe(rejoin_in_a_pod, streams=STREAMS, has_own_network=True),
    "removed-pod-reconnected": Recipe(
        partial(rejoin_in_a_pod, reconnects=True), streams=STREAMS, has_own_network=True, gives_up="QUEUE"
    ),
    "removed-reconnected": Recipe(reconnect_with_the_old_store, streams=STREAMS[2:], has_own_network=True),
}
