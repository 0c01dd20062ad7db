"""Tests `republish.py` on a server that has lost its latest messages: republishing.py NATS_SERVER

The copies are read with `--copy`, from the server of `load-copy`. It needs the `nats` CLI, and takes about a minute.
"""

import asyncio
import base64
import os
import re
import shlex
import shutil
import signal
import sys
import tempfile
from collections.abc import Awaitable
from pathlib import Path
from typing import Any

import nats
from application import Application, connect
from saved_streams import SCRIPT, message, publish, reader, script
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
# Longer than the difference between clocks that the script allows for.
BEYOND_SKEW = 11
# Runs a script on a machine whose clock is a day ahead.
TOMORROW = """
import runpy, sys, time
now = time.time
time.time = lambda: now() + 86400
del sys.argv[0]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
DOUBTFUL = "skip, because the cluster's value may be newer"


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
    await scene.put("$KV.B.untouched", b"shared")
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
    added = rb"Nats-Expected-Last-Sequence: 4\r\nMetawatch-Origin: ORDERS 5 4 [-0-9T:.]+Z\r\n\r\n"
    assert re.fullmatch(re.escape(HEADERS) + added, stored[3]["hdrs"]), stored[3]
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
    await scene.expect("JOBS", "--publish", False, "If nothing else has published since")
    await scene.expect("JOBS", "--publish --unconfirmed skip", True, "Earlier runs")
    done += await scene.work("JOBS", await scene.last("JOBS") - len(done))
    assert done == [b"%d" % number for number in (4, *range(10, JOBS))], done


async def check_bucket(scene: Scene) -> None:
    await asyncio.sleep(BEYOND_SKEW)
    await scene.put("$KV.B.written", b"new")
    await scene.put("$KV.B.deleted", b"", {"KV-Operation": "DEL"})
    # The run stops between two revisions of a key, and must not take its own write for a newer one.
    await scene.edit("KV_B", max_msgs=5, discard="new")
    await scene.expect("KV_B", "--publish", False, "2 to skip, because the key", "was rejected")
    await scene.edit("KV_B")
    await scene.expect("KV_B", "--publish", True, "Published 3 messages")
    stored = await scene.after("KV_B", 2)
    expected = [("written", b"new"), ("deleted", b""), ("kept", b"1"), ("kept", b"2"), ("kept", b"3"), ("removed", b"")]
    assert [(it["subject"].removeprefix("$KV.B."), it["data"]) for it in stored] == expected, stored
    assert b"KV-Operation: PURGE" in stored[-1]["hdrs"]
    assert not await message(scene.app, "KV_B", seq=1)


async def check_backup(scene: Scene) -> None:
    """From 2.15 on, a restore stops at the first message that exceeds max_payload."""
    await scene.servers.run("nats backup stream ORDERS backup --no-consumers && rm ORDERS.progress", "app")
    async with reader(scene.servers, "ORDERS", "backup", is_backup=True):
        await scene.expect("ORDERS", "--publish", True, "The copy has 8 messages", "nothing to publish")


class Twins:
    """The cluster and the copy run side by side, so either can get the earlier timestamp, as with skewed clocks."""

    copy: Application

    def __init__(self, scene: Scene) -> None:
        self.scene = scene
        self.url = f"nats://app:app@{HOST}:{scene.servers.ports['s2'][0]}"

    async def split(self) -> None:
        await self.scene.restart("cp -a s1 s2")
        await self.start()

    async def start(self) -> None:
        await self.scene.servers.start("s2", is_standalone=True)
        await self.scene.servers.insist(f"nats --server {self.url} account info")
        self.copy = Application(await nats.connect(self.url), (), ())

    async def put(self, subject: str, data: bytes, headers: dict[str, str] | None = None) -> None:
        await publish(self.copy, subject, data, headers)

    def command(self, name: str) -> str:
        return script(name, f"--copy {self.url} --publish")

    async def recover(self, name: str) -> None:
        await self.scene.servers.run(self.command(name), "app")

    async def recover_around(self, name: str, change: Awaitable[object]) -> tuple[bool, str]:
        """Makes a change between the script's decisions and its first publish, while it reads a saved consumer."""
        pipe = self.scene.servers.folder / f"reader/jetstream/$G/streams/{name}/saved-obs/pause/meta.inf"
        pipe.parent.mkdir(parents=True)
        return await self.recover_paused(name, pipe, change)

    async def recover_paused(self, name: str, pipe: Path, change: Awaitable[object]) -> tuple[bool, str]:
        """Makes a change while the script reads a file, which it finds empty."""
        os.mkfifo(pipe)
        run = asyncio.create_task(self.scene.servers.attempt(self.command(name), "app"))

        async def has_changed() -> bool:
            try:
                descriptor = os.open(pipe, os.O_WRONLY | os.O_NONBLOCK)
            except OSError:
                return run.done()
            await change
            pipe.unlink()
            os.close(descriptor)
            return True

        await until(f"the script reads {pipe.name}", has_changed)
        return await run

    async def recover_during_write(self, name: str, subject: str) -> None:
        has_succeeded, output = await self.recover_around(name, self.scene.put(subject, b"new"))
        assert not has_succeeded and "something else publishes" in output, output
        await self.recover(name)

    async def expect(self, name: str, *expected: str) -> None:
        """Compares the cluster's messages, each as the last token of its subject and its payload."""
        found = [f"{it['subject'].split('.')[-1]}={it['data'].decode()}" for it in await self.scene.after(name, 0)]
        assert found == list(expected), (name, found)

    def expect_preview(self, name: str, key: str, text: str) -> None:
        preview = (self.scene.servers.folder / f"{name}.preview").read_text()
        assert any(f'.{key}" ' in line and text in line for line in preview.splitlines()), preview


async def split_streams(scene: Scene) -> Twins:
    buckets = ("FORKED", "EMPTIED", "RESTORED", "RECREATED", "MARKERS", "BUSY", "ECHOED", "VANISHING", "REPLACED")
    streams = ("SUB", "ALL", "OLD", "RACE", "AGED", "TIMERS", "READ", "AHEAD")
    configs: dict[str, dict[str, Any]] = {it: {"subjects": [f"{it}.>"]} for it in streams}
    configs |= {f"KV_{it}": {"subjects": [f"$KV.{it}.>"], "max_msgs_per_subject": 1} for it in buckets}
    configs["KV_ECHOED"]["republish"] = {"src": ">", "dest": "echo.>"}
    configs["TIMERS"]["allow_msg_schedules"] = True
    configs["AGED"] |= {"max_age": 3600 * 10**9}
    for name, config in configs.items():
        await scene.app.insist(f"STREAM.CREATE.{name}", {"name": name, "allow_rollup_hdrs": True, **config})
    for subject in ("$KV.RESTORED.lost", "OLD.total", "SUB.lost", "SUB.same", "$KV.FORKED.lost", "$KV.FORKED.same"):
        await scene.put(subject, b"shared")
    await scene.put("$KV.VANISHING.second", b"shared")
    await scene.put("$KV.REPLACED.same", b"shared")
    twins = Twins(scene)
    await twins.split()
    await twins.put("$KV.FORKED.lost", b"copy")
    await twins.put("SUB.lost", b"copy", {"Nats-Rollup": "sub"})
    await scene.put("$KV.FORKED.both", b"new")
    await scene.put("$KV.FORKED.resumed", b"new")
    await scene.put("$KV.RECREATED.key", b"original")
    await twins.put("$KV.EMPTIED.late", b"copy")
    await twins.put("$KV.REPLACED.key", b"copy")
    await twins.put("AGED.old", b"copy")
    await asyncio.sleep(BEYOND_SKEW)
    return twins


async def check_common_prefix(twins: Twins) -> None:
    """The sequences decide, both for a write just after the shared ones and for a clock that is far behind."""
    await twins.put("$KV.FORKED.both", b"copy")
    await twins.put("$KV.FORKED.last", b"copy")
    await twins.recover("KV_FORKED")
    # A resumed run must decide in the same way, and still list what the first run has skipped.
    await twins.put("$KV.FORKED.resumed", b"copy")
    await twins.recover("KV_FORKED")
    await twins.expect("KV_FORKED", "same=shared", "both=new", "resumed=new", "lost=copy", "last=copy")
    for key in ("both", "resumed"):
        twins.expect_preview("KV_FORKED", key, DOUBTFUL)


async def check_replaced_between_runs(twins: Twins) -> None:
    """The journal's shared sequences now belong to new messages."""
    scene, name = twins.scene, "KV_REPLACED"
    config: dict[str, Any] = {"name": name, "subjects": ["$KV.REPLACED.>"]}
    await scene.app.insist(f"STREAM.UPDATE.{name}", config | {"max_msgs": 1, "discard": "new"})
    await scene.expect(name, f"--copy {twins.url} --publish", False, "was rejected")
    await scene.app.insist(f"STREAM.DELETE.{name}")
    await scene.app.insist(f"STREAM.CREATE.{name}", config)
    await scene.put("$KV.REPLACED.key", b"new")
    await scene.expect(name, f"--copy {twins.url} --publish", False, "the stream was replaced")
    await twins.expect(name, "key=new")
    (scene.servers.folder / f"{name}.progress").unlink()
    await twins.recover(name)
    await twins.expect(name, "key=new", "same=shared")


async def check_emptied(twins: Twins) -> None:
    await twins.scene.put("$KV.EMPTIED.late", b"new")
    await twins.scene.put("$KV.EMPTIED.skewed", b"new")
    await twins.put("$KV.EMPTIED.skewed", b"copy")
    await twins.put("$KV.EMPTIED.lost", b"copy")
    await twins.recover("KV_EMPTIED")
    await twins.expect("KV_EMPTIED", "late=new", "skewed=new", "lost=copy")
    twins.expect_preview("KV_EMPTIED", "late", "skip, because the key was written or deleted later")
    twins.expect_preview("KV_EMPTIED", "skewed", DOUBTFUL)
    values = twins.scene.servers.folder / "KV_EMPTIED.values"
    assert {it.name: it.read_bytes() for it in values.iterdir()} == {"2": b"copy"}


async def check_restored(twins: Twins) -> None:
    """The copy has overwritten every value of the backup, so no message is in both."""
    await twins.put("$KV.RESTORED.lost", b"copy")
    await twins.scene.put("$KV.RESTORED.skewed", b"", {"KV-Operation": "DEL"})
    await twins.put("$KV.RESTORED.skewed", b"copy")
    await twins.recover("KV_RESTORED")
    await twins.expect("KV_RESTORED", "skewed=", "lost=copy")
    twins.expect_preview("KV_RESTORED", "skewed", DOUBTFUL)


async def check_recreated(twins: Twins) -> None:
    """After `EXISTS` in `meta-log`, the cluster has the original stream, and the copy is the newer one."""
    await twins.put("$KV.RECREATED.key", b"copy")
    await twins.recover("KV_RECREATED")
    await twins.expect("KV_RECREATED", "key=copy")


async def check_rollups(twins: Twins) -> None:
    for name, scope in (("SUB", "sub"), ("ALL", "all")):
        await twins.scene.put(f"{name}.total", b"new")
        await twins.put(f"{name}.total", b"copy", {"Nats-Rollup": scope})
    await twins.put("OLD.total", b"copy", {"Nats-Rollup": "all"})
    for name in ("SUB", "ALL", "OLD"):
        await twins.recover(name)
    await twins.expect("SUB", "same=shared", "total=new", "lost=copy", "total=copy")
    await twins.expect("ALL", "total=new", "total=copy")
    await twins.expect("OLD", "total=copy")


async def check_schedule(twins: Twins) -> None:
    """The message that a schedule has produced purges the schedule's subject, which may have been used again."""
    await twins.put("TIMERS.fired", b"copy", {"Nats-Scheduler": "TIMERS.timer", "Nats-Schedule-Next": "purge"})
    schedule = {"Nats-Schedule": "@at 2200-01-01T00:00:00Z", "Nats-Schedule-Target": "TIMERS.fired"}
    await twins.scene.put("TIMERS.timer", b"new", schedule)
    await twins.recover("TIMERS")
    await twins.expect("TIMERS", "timer=new", "fired=copy")


async def check_expiry(twins: Twins) -> None:
    """The cluster's clock decides, not that of the machine that runs the script."""
    await twins.put("AGED.fresh", b"copy")
    path = shlex.quote(str(SCRIPT))
    await twins.scene.servers.run(twins.command("AGED").replace(path, f"-c {shlex.quote(TOMORROW)} {path}"), "app")
    await twins.expect("AGED", "old=copy", "fresh=copy")
    await twins.scene.app.insist("STREAM.DELETE.AGED")
    await twins.scene.app.insist("STREAM.CREATE.AGED", {"name": "AGED", "subjects": ["AGED.>"], "max_age": 10**10})
    (twins.scene.servers.folder / "AGED.progress").unlink()
    await twins.recover("AGED")
    twins.expect_preview("AGED", "old", "skip, because it has passed its max_age")


async def check_markers(twins: Twins) -> None:
    markers = {
        "0 bytes": {},
        "delete marker": {"KV-Operation": "DEL"},
        "purge marker": {"KV-Operation": "PURGE", "Nats-Rollup": "sub"},
        "delete marker (MaxAge)": {"Nats-Marker-Reason": "MaxAge", "Nats-Rollup": "sub"},
    }
    for number, headers in enumerate(markers.values()):
        await twins.put(f"$KV.MARKERS.{number}", b"", headers or None)
    await twins.recover("KV_MARKERS")
    for number, text in enumerate(markers):
        twins.expect_preview("KV_MARKERS", str(number), f'" {text}: publish')


async def check_running_publisher(twins: Twins) -> None:
    """Its write takes the sequence of a batch's first message, which the second message expects to follow."""
    for name, prefix, headers in (("KV_BUSY", "$KV.BUSY", None), ("RACE", "RACE", {"Nats-Rollup": "sub"})):
        await twins.put(f"{prefix}.first", b"copy")
        await twins.put(f"{prefix}.second", b"copy", headers)
        await twins.recover_during_write(name, f"{prefix}.second")
    await twins.expect("KV_BUSY", "second=new", "first=copy")
    await twins.expect("RACE", "second=new", "first=copy", "second=copy")


async def check_running_publisher_without_guards(twins: Twins) -> None:
    await twins.put("$KV.ECHOED.key", b"copy")
    await twins.put("$KV.ECHOED.lost", b"copy")
    await twins.recover_during_write("KV_ECHOED", "$KV.ECHOED.key")
    await twins.expect("KV_ECHOED", "key=new", "lost=copy")


async def check_vanishing_value(twins: Twins) -> None:
    """An old value that expires during the run is not another publisher's write."""
    await twins.put("$KV.VANISHING.first", b"copy")
    await twins.put("$KV.VANISHING.second", b"copy")
    _, output = await twins.recover_around("KV_VANISHING", twins.scene.app.insist("STREAM.PURGE.KV_VANISHING"))
    assert "Published 2 messages" in output, output
    await twins.expect("KV_VANISHING", "first=copy", "second=copy")


async def check_running_consumer(twins: Twins) -> None:
    """A consumer that receives a message after the script has read the stream's state is not ahead."""
    scene = twins.scene

    async def publish_and_receive() -> None:
        await scene.put("READ.key", b"new")
        await scene.work("READ", 1)

    await scene.add_consumer("READ")
    await twins.put("READ.lost", b"copy")
    _, output = await twins.recover_paused("READ", scene.servers.folder / "READ.progress", publish_and_receive())
    assert "something else publishes" in output, output
    await twins.recover("READ")
    await twins.expect("READ", "key=new", "lost=copy")


async def check_consumer_ahead(twins: Twins) -> None:
    """A consumer that has kept its position in a stream that lost its messages would skip the recovered ones."""
    scene = twins.scene
    await scene.add_consumer("AHEAD")
    await scene.put("AHEAD.lost", b"copy")
    await scene.work("AHEAD", 1)
    await twins.put("AHEAD.lost", b"copy")
    await scene.restart("rm -r s1/jetstream/APP/streams/AHEAD/msgs/*")
    # 2.12.8 keeps the position, while 2.15.4 resets it when it starts.
    is_ahead = (await scene.app.insist("CONSUMER.INFO.AHEAD.worker"))["delivered"]["stream_seq"] > 0
    outcome = "consumer worker is ahead" if is_ahead else "Published 1 messages"
    await scene.expect("AHEAD", f"--copy {twins.url} --publish", not is_ahead, outcome)
    assert await scene.last("AHEAD") == (0 if is_ahead else 1)


TWIN_CHECKS = (
    check_common_prefix,
    check_replaced_between_runs,
    check_emptied,
    check_restored,
    check_recreated,
    check_rollups,
    check_schedule,
    check_expiry,
    check_markers,
    check_running_publisher,
    check_running_publisher_without_guards,
    check_vanishing_value,
    check_running_consumer,
    check_consumer_ahead,
)


async def main(binary: Path) -> None:
    scene = Scene(Servers(binary, Path(tempfile.mkdtemp(prefix="republishing-")), ()))
    try:
        await scene.start()
        await lose_messages(scene)
        for name, check in (("ORDERS", check_stream), ("JOBS", check_queue), ("KV_B", check_bucket)):
            async with reader(scene.servers, name, f"{SAVED}/{name}"):
                await check(scene)
        await check_backup(scene)
        twins = await split_streams(scene)
        for twin_check in TWIN_CHECKS:
            await twin_check(twins)
        await twins.copy.close()
        await scene.app.close()
    finally:
        await scene.servers.close()
    shutil.rmtree(scene.servers.folder)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve()))
