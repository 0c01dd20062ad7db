"""The steps of `late-restore` that read a saved stream, and publish its messages again."""

import base64
import contextlib
import json
import shlex
from collections.abc import AsyncIterator
from typing import Any

import nats
from application import Application
from manual import block
from recipes import Operator
from servers import HOST, Failed


async def message(application: Application, stream: str, **selector: object) -> dict[str, Any]:
    found: dict[str, Any] = (await application.ask(f"STREAM.MSG.GET.{stream}", selector)).get("message", {})
    return found


async def publish(application: Application, subject: str, payload: bytes, headers: dict[str, str] | None = None) -> None:
    reply = await application.client.request(subject, payload, 10, headers=headers)
    if "error" in json.loads(reply.data):
        raise Failed(f"{subject}: {reply.data.decode()}")


async def publish_again(application: Application, saved: dict[str, Any]) -> None:
    lines = base64.b64decode(saved.get("hdrs", "")).decode().splitlines()[1:]
    headers = dict(line.split(": ", 1) for line in lines if line and not line.startswith("Nats-Expected-"))
    await publish(application, saved["subject"], base64.b64decode(saved["data"]), headers or None)


@contextlib.asynccontextmanager
async def reader(operator: Operator, stream: str, saved: str, is_backup: bool = False) -> AsyncIterator[Application]:
    """Loads a stream's directory or backup into a standalone server, and connects to that."""
    servers = operator.servers
    commands = block("load-copy", "nats-server").replace("127.0.0.1", HOST)
    if is_backup:
        commands += f"reader backup restore stream {saved} --replicas 1"
    else:
        commands += block("load-copy", "SAVED", NAME=stream, SAVED=saved)
    script = shlex.quote(f"{commands}\nstatus=$?; echo $! > reader.pid; exit $status")
    try:
        await servers.run(f'PATH="{servers.binary.parent}:$PATH" bash -c {script} >> reader.log 2>&1', "app")
        copy = Application(await nats.connect(f"nats://{HOST}:4333"), (), ())
        try:
            yield copy
        finally:
            await copy.close()
    finally:
        await servers.attempt('kill -KILL "$(cat reader.pid)"; sleep 0.5; rm -rf reader')


async def later_messages(operator: Operator, stream: str, saved: str, is_backup: bool = False) -> list[dict[str, Any]]:
    """Returns what the copy has after the last message that is the same in the cluster, or else all of it."""
    async with reader(operator, stream, saved, is_backup) as copy:
        state, later = (await copy.insist(f"STREAM.INFO.{stream}"))["state"], []
        for sequence in range(state["last_seq"], max(state["first_seq"], 1) - 1, -1):
            if found := await message(copy, stream, seq=sequence):
                if found == await message(operator.application, stream, seq=sequence):
                    break
                later.append(found)
    return later[::-1]


async def recreate_consumers_ahead(operator: Operator, or_all_of: tuple[str, ...] = ()) -> None:
    """Before 2.14, this also recreates every consumer of these streams, whose publishers were running."""
    servers = operator.servers
    lost = json.loads(await servers.run("metawatch impact --format json 2>/dev/null"))["lost"]
    ahead = {(entry["stream"], entry["consumer"]) for entry in lost if "consumer" in entry}
    if ahead and "META_109" not in await servers.run("metawatch history"):
        raise Failed("the history does not show the consumers that are ahead")
    operator.notes.append(f"consumers ahead: {', '.join(map('/'.join, sorted(ahead))) or 'none'}")
    if operator.application.client.connected_server_version.minor < 14:
        ahead |= {(it.name, name) for it in operator.streams() if it.name in or_all_of for name in it.consumer_configs}
    await operator.edit(operator.streams("SWITCHED", 1), "--retention limits")
    for stream, name in sorted(ahead):
        await servers.run(
            f"nats consumer info {stream} {name} -j | jq -e .config > saved.json &&"
            f" nats consumer rm {stream} {name} --force && nats consumer add {stream} --config saved.json",
            "app",
        )
    await operator.edit(operator.streams("SWITCHED", 1), "--retention interest")
