"""The procedure `msgid-mismatch`, for a stream whose replicas have all stopped."""

import asyncio
import json
import re
from typing import Any

from application import Stream
from manual import block
from recipes import SNAPSHOT_WAIT, Operator, Recipe
from servers import Failed
from write_errors import finish, wait_for_page

TOPIC = "msgid-mismatch"


async def leader_of(operator: Operator, stream: Stream) -> str:
    return str((await operator.application.insist(f"STREAM.INFO.{stream.name}"))["cluster"]["leader"])


async def start_backlog_with_new_messages(operator: Operator, stream: Stream) -> None:
    """A consumer with the deliver policy `new` would skip its backlog if it were created again unchanged."""
    stream.is_paused = True
    await asyncio.sleep(3)
    await operator.application.insist(f"CONSUMER.DELETE.{stream.name}.later")
    stream.acknowledged["later"].clear()
    stream.consumer_configs["later"]["deliver_policy"] = "new"
    request = {"stream_name": stream.name, "config": stream.consumer_configs["later"]}
    await operator.application.insist(f"CONSUMER.DURABLE.CREATE.{stream.name}.later", request)
    stream.is_paused = False
    await operator.application.writes_again()


async def recreate(operator: Operator, stream: Stream, backup: str) -> None:
    servers = operator.servers
    await servers.run("sed -i 's/\"interest\"/\"limits\"/' stream.json")
    await servers.attempt(f"nats stream rm {stream.name} --force", "app")
    await servers.insist("nats stream add --config stream.json --replicas 1")
    server = await leader_of(operator, stream)
    messages = f"{server}/jetstream/APP/streams/{stream.name}/msgs"
    await operator.gate(server)
    await servers.stop(server)
    await servers.run(f"mv {messages} {backup}/replaced && cp -a {backup}/msgs {messages}")
    await servers.start(server)
    for name in stream.consumer_configs:
        commands = block(TOPIC, "consumer add", NAME=stream.name, CONSUMER=name)
        if stream.kind == "QUEUE":
            commands = re.sub(r"jq '[^']*'", "jq '.config + {num_replicas: 0}'", commands)
        await servers.insist(commands)
        saved: dict[str, Any] = json.loads((servers.folder / "saved.json").read_text())
        stream.consumer_configs[name] = saved
    # `later` has acknowledged nothing, so its ack floor is 0, but it must not get the messages from before its start.
    start = json.loads((servers.folder / "later.json").read_text())["delivered"]["stream_seq"] + 1
    if stream.kind != "QUEUE" and (start == 1 or stream.consumer_configs["later"]["opt_start_seq"] != start):
        raise Failed(f"the consumer should start at {start}: {stream.consumer_configs['later']}")


async def scale_down(operator: Operator, stream: Stream) -> None:
    await operator.edit_one(stream.name, "--replicas 1")
    server = await leader_of(operator, stream)
    await operator.gate(server)
    await operator.servers.stop(server)
    await operator.servers.start(server)
    if stream.kind == "SWITCHED":
        await operator.switch_to_limits(stream)
        await asyncio.sleep(SNAPSHOT_WAIT)


async def break_and_repair(operator: Operator) -> None:
    """Repairs a work queue and an interest stream whose consumers have the deliver policy `new`."""
    servers, application = operator.servers, operator.application
    await start_backlog_with_new_messages(operator, operator.streams("SWITCHED")[0])
    for stream in application.streams:
        leader = await leader_of(operator, stream)
        await application.client.publish(f"{stream.prefix}.other", b"", headers={"Nats-Expected-Last-Msg-Id": "x"})
        await wait_for_page(operator)
        stream.is_paused = True
        for name in stream.consumer_configs:
            backup = f"{stream.name}-{name}"
            values = {"STORE_DIR": leader, "ACCOUNT": "APP", "NAME": stream.name, "BACKUP_DIR": backup}
            await servers.run("set -e\n" + block(TOPIC, "cp -a", CONSUMER=name, **values), "app")
        if application.client.connected_server_version.minor == 14:
            await scale_down(operator, stream)
        else:
            await recreate(operator, stream, backup)
        await operator.edit_one(stream.name, "--replicas 3")
        await operator.restore_consumers()
        await finish(operator)
        if stream.kind == "SWITCHED":
            await operator.edit_one(stream.name, "--retention interest")
        stream.is_paused = False
        await application.writes_again()


MSGID_RECIPES = {TOPIC: Recipe(break_and_repair, since=(2, 14), streams=(("SWITCHED", "file", 3), ("QUEUE", "file", 3)))}
