"""Tests `republish.py` on a server that has lost its latest messages: republishing.py NATS_SERVER

The copies are loaded with the commands of `load-copy`. It needs the `nats` CLI, and takes about a minute.
"""

import asyncio
import base64
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from typing import Any

from application import Application, connect
from saved_streams import message, publish, reader, script
from servers import HOST, Servers, until

SAVED = "saved/jetstream/APP/streams"
BINARY = bytes(range(256)) + b"\r\n"
HEADERS = b"NATS/1.0\r\nColor: red\r\nColor: gr\xc3\xbcn\r\n"
# More than the default max_payload.
LARGE = bytes(2_000_000)
JOBS = 1500
# The shortest window that a server accepts, so that the windows have passed when a run resumes.
WINDOW = {"duplicate_window": 10**8}
STREAMS: dict[str, dict[str, Any]] = {
    "ORDERS": {"subjects": ["orders.>"], "allow_rollup_hdrs": True, **WINDOW},
    "JOBS": {"subjects": ["jobs"], "retention": "workqueue", **WINDOW},
    "KV_B": {"subjects": ["$KV.B.>"], "max_msgs_per_subject": 5, "allow_rollup_hdrs": True},
}


class Scene:
    app: Application

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        servers.accounts += "max_payload: 8MB"
        servers.urls = servers.urls[:1]

    async def start(self) -> None:
        await self.servers.start("s1", is_standalone=True)
        self.app = Application(await connect(self.servers, "app"), (), ())
        await self.app.insist("INFO")

    async def restart(self, meanwhile: str) -> None:
        await self.app.close()
        await self.servers.stop("s1", signal.SIGINT)
        await self.servers.run(meanwhile)
        await self.start()

    async def put(self, subject: str, data: bytes, headers: dict[str, str] | None = None) -> None:
        await publish(self.app, subject, data, headers)

    async def put_repeated_header(self, subject: str, data: bytes) -> None:
        """nats-py cannot repeat a header."""
        _, writer = await asyncio.open_connection(HOST, self.servers.ports["s1"][0])
        block = HEADERS + b"Nats-Expected-Stream: ORDERS\r\n\r\n"
        writer.write(b'CONNECT {"user":"app","pass":"app","headers":true}\r\n')
        writer.write(f"HPUB {subject} {len(block)} {len(block + data)}\r\n".encode() + block + data + b"\r\n")

        async def is_stored() -> bool:
            return bool(await message(self.app, "ORDERS", last_by_subj=subject))

        await until("the message is stored", is_stored)
        writer.close()

    async def edit(self, name: str, **settings: object) -> None:
        await self.app.insist(f"STREAM.UPDATE.{name}", {"name": name, **STREAMS[name], **settings})

    async def last(self, name: str) -> int:
        return int((await self.app.insist(f"STREAM.INFO.{name}"))["state"]["last_seq"])

    async def after(self, name: str, sequence: int) -> list[dict[str, Any]]:
        found = [await message(self.app, name, seq=it) for it in range(sequence + 1, await self.last(name) + 1)]
        return [it | {key: base64.b64decode(it.get(key, "")) for key in ("data", "hdrs")} for it in found if it]

    async def expect(self, name: str, options: str, succeeds: bool, *texts: str) -> None:
        has_succeeded, output = await self.servers.attempt(script(name, options), "app")
        assert has_succeeded == succeeds and all(it in output for it in texts) and "Traceback" not in output, output

    async def add_consumer(self, stream: str) -> None:
        config = {"durable_name": "worker", "ack_policy": "explicit", "ack_wait": 3600 * 10**9}
        await self.app.insist(f"CONSUMER.DURABLE.CREATE.{stream}.worker", {"stream_name": stream, "config": config})

    async def work(self, stream: str, count: int, except_for: bytes | None = None) -> list[bytes]:
        done, inbox = [], await self.app.client.subscribe(self.app.client.new_inbox())
        for _ in range(count):
            await self.app.client.publish(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.worker", b"", inbox.subject)
            job = await inbox.next_msg(60)
            if job.data != except_for:
                await self.app.client.request(job.reply, b"", 60)
                done.append(job.data)
        return done


async def lose_messages(scene: Scene) -> None:
    for name, config in STREAMS.items():
        await scene.app.insist(f"STREAM.CREATE.{name}", {"name": name, **config})
    await scene.add_consumer("ORDERS")
    await scene.put("orders.shared", b"shared")
    await scene.put("$KV.B.removed", b"shared")
    await scene.restart("cp -a s1 early")

    await scene.put("orders.done", b"done")
    await scene.put("orders.pending", b"pending")
    await scene.put_repeated_header("orders.binary", BINARY)
    await scene.put("orders.large", LARGE, {"Nats-Msg-Id": "twice"})
    await asyncio.sleep(1)
    await scene.put("orders.again", b"again", {"Nats-Msg-Id": "twice"})
    await scene.put("orders.total", b"old total", {"Nats-Rollup": "sub"})
    await scene.put("orders.retried", b"retried", {"Nats-Msg-Id": "retried"})
    await scene.work("ORDERS", 3, except_for=b"pending")
    for number in range(JOBS):
        await scene.put("jobs", b"%d" % number)
    # A work queue deletes an acknowledged job, unless it crashes first. This copy has both the jobs and their acks.
    await scene.restart("cp -a s1/jetstream/APP/streams/JOBS/msgs jobs")
    await scene.add_consumer("JOBS")
    await scene.work("JOBS", 10, except_for=b"4")
    for key, value in (("kept", b"1"), ("kept", b"2"), ("kept", b"3"), ("written", b"old"), ("deleted", b"old")):
        await scene.put(f"$KV.B.{key}", value)
    await scene.put("$KV.B.removed", b"", {"KV-Operation": "PURGE", "Nats-Rollup": "sub"})
    await scene.restart(f"mv s1 saved && mv early s1 && rm -r {SAVED}/JOBS/msgs && mv jobs {SAVED}/JOBS/msgs")


async def check_stream(scene: Scene) -> None:
    window = {"duplicate_window": 3600 * 10**9}
    await scene.edit("ORDERS", **window)
    await scene.put("orders.total", b"new total")
    await scene.put("orders.retried", b"retried", {"Nats-Msg-Id": "retried"})
    await scene.expect("ORDERS", "", True, "7 later messages", "acknowledged 1 of these", "Nothing was published")
    refusals: dict[str, dict[str, object]] = {
        "no_ack": {"no_ack": True},
        "transformed": {"subject_transform": {"src": "orders.>", "dest": "orders.new.>"}},
        "not on one of": {"subjects": ["orders.total"]},
        "larger than 1000": {"max_msg_size": 1000},
        "within max_msgs": {"max_msgs": 5},
    }
    for text, settings in refusals.items():
        await scene.edit("ORDERS", **window, **settings)
        await scene.expect("ORDERS", "--publish", False, text)
    assert await scene.last("ORDERS") == 3

    await scene.edit("ORDERS", **window, max_msgs=5, discard="new")
    await scene.expect("ORDERS", "--publish --skip-acknowledged", False, "message 5 was rejected: maximum messages")
    await scene.edit("ORDERS", **window)
    await scene.expect("ORDERS", "--publish", True, "Published 3 messages", "already sent 1 more")
    await scene.expect("ORDERS", "--publish", True, "nothing to publish")
    stored = await scene.after("ORDERS", 1)
    expected = [b"new total", b"retried", b"pending", BINARY, LARGE, b"again", b"old total"]
    assert [it["data"] for it in stored] == expected, [it["subject"] for it in stored]
    assert stored[3]["hdrs"] == HEADERS + b"Nats-Expected-Last-Sequence: 4\r\n\r\n", stored[3]
    assert b"Nats-Msg-Id: twice" in stored[4]["hdrs"]


async def check_queue(scene: Scene) -> None:
    """Kills the script twice: once while its jobs stay in the queue, and once before a worker takes them all."""

    async def kill_after(count: int) -> None:
        process = await asyncio.create_subprocess_shell(
            f"exec {script('JOBS', '--publish')}", env=scene.servers.environment("app"), cwd=scene.servers.folder
        )
        while process.returncode is None and await scene.last("JOBS") < count:
            await asyncio.sleep(0.01)
        if process.returncode is None:
            process.kill()
        await process.wait()
        # Whenever the kill came, leave the last batch in doubt. The kill can also cut off a line.
        journal = scene.servers.folder / "JOBS.progress"
        lines = journal.read_text().splitlines(keepends=True)
        while '"sending"' not in lines[-1]:
            lines.pop()
        journal.write_text("".join(lines))
        await asyncio.sleep(0.5)

    await scene.add_consumer("JOBS")
    await scene.expect("JOBS", "", True, "9 to skip, because the copy's consumers", f"{JOBS - 9} to publish")
    await kill_after(100)
    await kill_after(await scene.last("JOBS") + 100)
    done = await scene.work("JOBS", await scene.last("JOBS"))
    await scene.expect("JOBS", "--publish", True, "Earlier runs")
    done += await scene.work("JOBS", await scene.last("JOBS") - len(done))
    assert done == [b"%d" % number for number in (4, *range(10, JOBS))], done


async def check_bucket(scene: Scene) -> None:
    await scene.put("$KV.B.written", b"new")
    await scene.put("$KV.B.deleted", b"", {"KV-Operation": "DEL"})
    # The run stops between two revisions of a key, and must not take its own write for a newer one.
    await scene.edit("KV_B", max_msgs=4, discard="new")
    await scene.expect("KV_B", "--publish", False, "2 to skip, because the key", "was rejected")
    await scene.edit("KV_B")
    await scene.expect("KV_B", "--publish", True, "Published 3 messages")
    stored = await scene.after("KV_B", 0)
    expected = [("written", b"new"), ("deleted", b""), ("kept", b"1"), ("kept", b"2"), ("kept", b"3"), ("removed", b"")]
    assert [(it["subject"].removeprefix("$KV.B."), it["data"]) for it in stored] == expected, stored
    assert b"KV-Operation: PURGE" in stored[-1]["hdrs"]


async def check_backup(scene: Scene) -> None:
    """From 2.15 on, a restore stops at the first message that exceeds max_payload."""
    await scene.servers.run("nats backup stream ORDERS backup --no-consumers && rm ORDERS.progress", "app")
    async with reader(scene.servers, "ORDERS", "backup", is_backup=True):
        await scene.expect("ORDERS", "--publish", True, "The copy has 8 messages", "nothing to publish")


async def main(binary: Path) -> None:
    scene = Scene(Servers(binary, Path(tempfile.mkdtemp(prefix="republishing-")), ()))
    try:
        await scene.start()
        await lose_messages(scene)
        for name, check in (("ORDERS", check_stream), ("JOBS", check_queue), ("KV_B", check_bucket)):
            async with reader(scene.servers, name, f"{SAVED}/{name}"):
                await check(scene)
        await check_backup(scene)
        await scene.app.close()
    finally:
        await scene.servers.close()
    shutil.rmtree(scene.servers.folder)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve()))
