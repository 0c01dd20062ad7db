"""The procedures `standalone` and `account`, for servers that run with a wrong configuration."""

import asyncio
import contextlib
import itertools
import json
import re
import signal
from collections.abc import AsyncIterator
from functools import partial

import nats
from application import Application, Stream
from manual import block
from recipes import ALL, Operator, Recipe, run_restart_script
from saved_streams import publish_again, recreate_consumers_ahead
from servers import ACCOUNTS, Failed, until

# The first stream belongs on s3, and the second is moved to another server. Clients of s3 declare the first three.
STANDALONE_STREAMS = (("LIMITS", "file", 1), ("QUEUE", "file", 1), ("LIMITS", "file", 3), ("KV", "file", 3))
# The clients of s3 number their messages from here, so that they differ from those of the application.
FIRST_STANDALONE_NUMBER = 10**6
# No restart keeps a memory stream whose account has lost JetStream, but one shows that such a stream works again.
ACCOUNT_STREAMS = (*itertools.product(("LIMITS", "QUEUE", "KV", "SWITCHED"), ("file",), (1, 3)), ("LIMITS", "memory", 3))


@contextlib.asynccontextmanager
async def publishing_standalone(operator: Operator, streams: list[Stream]) -> AsyncIterator[None]:
    """Declares the streams on s3, and publishes to their backlogs there until the context ends."""

    async def ignore(_: Exception) -> None:
        pass

    async def publish(stream: Stream) -> None:
        for number in itertools.takewhile(lambda _: local.is_running, itertools.count(FIRST_STANDALONE_NUMBER)):
            await asyncio.sleep(0.2)
            with contextlib.suppress(nats.errors.Error):
                reply = await local.client.request(f"{stream.prefix}.later.{number}", b"message", 2)
                if "error" not in json.loads(reply.data):
                    stream.acknowledged["standalone"].add(number)

    async def have_grown() -> bool:
        return all(len(stream.acknowledged["standalone"]) >= 60 for stream in streams)

    local = Application(await nats.connect(operator.servers.urls[2], user="app", password="app", error_cb=ignore), (), ())
    try:
        for stream in streams:
            await local.insist(f"STREAM.CREATE.{stream.name}", stream.config | {"num_replicas": 1})
            local.tasks.append(asyncio.create_task(publish(stream)))
        await until("s3 stores messages", have_grown)
        yield
    finally:
        await local.close()


async def start_standalone(operator: Operator) -> None:
    async def has_left_s3() -> bool:
        client = operator.application.client
        return client.is_connected and client.connected_url is not None and client.connected_url.geturl() != url

    servers, url = operator.servers, operator.servers.urls[2]
    await operator.gate("s3")
    await servers.stop("s3")
    await until("the application is connected to the cluster", has_left_s3)
    await servers.start("s3", is_standalone=True)


async def rejoin_after_running_standalone(operator: Operator) -> None:
    servers = operator.servers
    declared = operator.application.streams[:3]
    values = {"STORE_DIR": "s3", "BACKUP_DIR": "saved", "systemctl stop nats-server": "true"}
    values |= {"URL": servers.urls[2], "OTHER_URL": servers.urls[0]}
    await operator.move_off_s3(declared[1].name)
    await operator.restore_consumers()
    await start_standalone(operator)
    async with publishing_standalone(operator, declared):
        await operator.expect_refusal("s3", "explain standalone")
        servers.configure("s3")
        servers.processes["s3"].send_signal(signal.SIGHUP)
        listed = re.findall(r"(?m)^APP/streams/(.*)", await servers.run(block("standalone", "request", **values)))
        impact = json.loads(await servers.run("metawatch impact --format json 2>/dev/null"))
        down = impact["unavailable"] + impact.get("possibly_unavailable", [])
        belonging = {it["stream"] for it in down if "consumer" not in it and it["replicas"] == 1}
        if set(listed) - belonging != {stream.name for stream in declared[1:]}:
            raise Failed(f"s3 lists {listed}, and `impact` says that {belonging} belong there")
        await servers.stop("s3")
    await servers.run(block("standalone", "cp -a", **values))
    for name in set(listed) - belonging:
        await servers.run(block("standalone", "rm -r", STORE_DIR="s3", STREAM=f"APP/streams/{name}"))
    await servers.start("s3")
    await operator.await_catch_up()
    for stream in declared:
        stream.is_paused = True
    await recreate_consumers_ahead(operator)
    for stream in declared:
        count = await publish_again(operator, stream.name, f"saved/jetstream/APP/streams/{stream.name}")
        stream.is_paused = False
        stored = len(stream.acknowledged["standalone"])
        operator.notes.append(f"{stream.name}: {stored} messages stored standalone, {count} published again")
    # The backlog is then read from the replica that was rebuilt.
    await operator.let_lead("s3", "stream", declared[2].name)
    await operator.let_lead("s3", "consumer", declared[2].name, "later")


async def is_paging(operator: Operator) -> bool:
    alerts = json.loads(await operator.servers.run("nats request metawatch.alerts '' --raw"))["alerts"]
    return any(alert["severity"] == "critical" for alert in alerts)


async def take_jetstream_from_the_account(operator: Operator) -> None:
    async def has_paged() -> bool:
        return any(it["severity"] == "critical" and "explain account" in json.dumps(it) for it in operator.events)

    # The watcher must have seen the streams.
    await operator.await_catch_up()
    operator.servers.accounts = re.sub(r"jetstream \{.*?\}, ", "", ACCOUNTS)
    operator.servers.reload_routes(ALL)
    await until("the page about the account", has_paged)
    if "APP/" not in await operator.servers.run("metawatch impact"):
        raise Failed("`impact` does not name the account")
    await operator.expect_refusal("s3", "APP/")


async def restore_the_account(operator: Operator, reloads: bool) -> None:
    await take_jetstream_from_the_account(operator)
    operator.servers.accounts = ACCOUNTS
    if reloads:
        operator.servers.reload_routes(ALL)
        await asyncio.sleep(30)
        if not await is_paging(operator):
            raise Failed("the reload has resolved the alert")
    await run_restart_script(operator, ["APP"])
    await operator.application.writes_again()
    await recreate_consumers_ahead(operator)
    await operator.await_catch_up()


async def retire_the_account(operator: Operator) -> None:
    """The purge must resolve the alert. The application then starts again, so that the trial has something to judge."""

    async def is_resolved() -> bool:
        return not await is_paging(operator)

    servers, application = operator.servers, operator.application
    await take_jetstream_from_the_account(operator)
    await servers.run(block("account", "purge", ACCOUNT="APP").strip() + " --force")
    await until("the alert resolves", is_resolved)
    await operator.gate("--any")
    if left := list(servers.folder.glob("s?/jetstream/APP/streams/*/msgs/*.blk")):
        raise Failed(f"the purge has left {left}")
    application.forget()
    servers.accounts = ACCOUNTS
    servers.reload_routes(ALL)
    for stream in operator.streams():
        stream.is_paused = True
        await application.create(stream)
        stream.is_paused = False


MISCONFIGURED_RECIPES = {
    "standalone": Recipe(rejoin_after_running_standalone, streams=STANDALONE_STREAMS),
    "account": Recipe(partial(restore_the_account, reloads=False), streams=ACCOUNT_STREAMS, gives_up="memory"),
    "account-reloaded": Recipe(partial(restore_the_account, reloads=True), streams=ACCOUNT_STREAMS, gives_up="memory"),
    "account-retired": Recipe(retire_the_account, streams=STANDALONE_STREAMS),
}
