"""The steps of `late-restore` that read a saved stream, and publish its messages again."""

import contextlib
import json
import os
import re
import shlex
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import nats
from application import Application
from manual import block
from recipes import Operator
from servers import HOST, Failed, Servers, until

# Python can run the directory of the modules too. The `live` tests name the file that `metawatch example` prints.
SCRIPT = Path(os.environ.get("REPUBLISH_SCRIPT") or Path(__file__).resolve().parents[2] / "examples/republish")
CHOICES = ("--gaps publish", "--repeats publish", "--skip-unreadable")
# Puts a saved stream's messages and consumers into the store of the standalone server, where `--copy` expects them.
SWAP_BLOCKS = """
reader stream add '{stream}' --subjects 'unused.{stream}' --defaults
kill $!; wait $!
stream='reader/jetstream/$G/streams/{stream}'
cp -r '{saved}/obs' "$stream/saved-obs"
rm -r "$stream/msgs" && cp -r '{saved}/msgs' "$stream" || exit
"""


async def message(application: Application, stream: str, **selector: object) -> dict[str, Any]:
    found: dict[str, Any] = (await application.ask(f"STREAM.MSG.GET.{stream}", selector)).get("message", {})
    return found


async def publish(application: Application, subject: str, payload: bytes, headers: dict[str, str] | None = None) -> None:
    async def is_stored() -> bool:
        try:
            reply = await application.client.request(subject, payload, 10, headers=headers)
        except nats.errors.NoRespondersError:
            # A new stream has no responders until its subscription has reached our server.
            return False
        if "error" in json.loads(reply.data):
            raise Failed(f"{subject}: {reply.data.decode()}")
        return True

    await until(f"a stream stores {subject}", is_stored)


@contextlib.asynccontextmanager
async def reader(servers: Servers, stream: str, saved: str, is_backup: bool = False) -> AsyncIterator[Application]:
    """Loads a stream's directory or backup into a standalone server, and connects to that."""
    commands = block("load-copy", "nats-server", DIRECTORY=saved).replace("127.0.0.1", HOST)
    if not is_backup:
        start = commands.split("reader backup restore")[0]
        commands = start + SWAP_BLOCKS.format(stream=stream, saved=saved) + start
    loading = shlex.quote(f"{commands}\nstatus=$?; echo $! > reader.pid; exit $status")
    try:
        await servers.run(f'PATH="{servers.binary.parent}:$PATH" bash -c {loading} >> reader.log 2>&1', "app")
        copy = Application(await nats.connect(f"nats://{HOST}:4333"), (), ())
        try:
            yield copy
        finally:
            await copy.close()
    finally:
        await servers.attempt('kill -KILL "$(cat reader.pid)"; sleep 0.5; rm -rf reader')


def command_line(arguments: str) -> str:
    # The commands run in an environment of their own, which could lack the path to nats-py.
    python = f"env PYTHONPATH={shlex.quote(str(Path(nats.__file__).parents[1]))} {shlex.quote(sys.executable)}"
    return f"{python} -B {shlex.quote(str(SCRIPT))} {arguments}"


def script(stream: str, options: str = "") -> str:
    """Returns the command that reads a stream from `reader`."""
    return command_line(f"{stream} --copy nats://{HOST}:4333 {options}")


def script_on(servers: Servers, directory: str, options: str = "") -> str:
    return command_line(f"--from {shlex.quote(directory)} --nats-server {shlex.quote(str(servers.binary))} {options}")


async def later_subjects(operator: Operator, stream: str, saved: str) -> list[str]:
    """Returns the subject of each message that the script's preview lists as later, even if it then refuses."""
    servers = operator.servers
    _, output = await servers.attempt(script_on(servers, saved, stream), "app")
    if f"listed in {stream}.preview" not in output:
        raise Failed(output)
    return [json.loads(line.split()[2]) for line in (servers.folder / f"{stream}.preview").read_text().splitlines()]


async def publish_with_choices(operator: Operator, command: str) -> str:
    """Answers the script's questions as an operator does who prefers a repeated message to a lost one."""
    has_succeeded, output = await operator.servers.attempt(command, "app")
    if has_succeeded:
        return output
    if not (choices := " ".join(it for it in CHOICES if it in output)):
        raise Failed(f"$ {command}\n{output}")
    operator.notes.append(f"republish.py needed {choices}")
    return await operator.servers.run(f"{command} {choices}", "app")


async def publish_again(operator: Operator, stream: str, saved: str) -> int:
    """Runs the script, and returns how many messages it has published."""
    output = await publish_with_choices(operator, script_on(operator.servers, saved, f"{stream} --publish"))
    return sum(map(int, re.findall(r"(?m)^Published (\d+)", output)))


async def recreate_consumers_ahead(operator: Operator, or_all_of: tuple[str, ...] = ()) -> None:
    """Before 2.14, this also recreates every consumer of these streams, whose publishers were running."""
    servers = operator.servers
    lost = json.loads(await servers.run("metawatch impact --format json 2>/dev/null"))["lost"]
    ahead = {(entry["stream"], entry["consumer"]) for entry in lost if "consumer" in entry}
    history = await servers.run("metawatch history")
    if ahead and "META_109" not in history:
        raise Failed("the history does not show the consumers that are ahead")
    # `impact` drops a consumer once its stream has grown past it, although it has skipped those messages.
    ahead |= set(re.findall(r"APP/(\w+)/(\w+): it is skipping new messages", history))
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
