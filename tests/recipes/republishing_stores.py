"""Tests `republish.py --from` on a store and on backups of a cluster: republishing_stores.py NATS_SERVER [CHECK...]"""

import asyncio
import contextlib
import json
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from typing import Any

from application import Application, connect
from republishing import Scene
from saved_streams import script_on
from servers import Failed, Servers, until

NAMES = ("s1", "s2", "s3")
SAVED = "saved/jetstream/APP/streams"
STREAMS: dict[str, dict[str, Any]] = {
    "GONE": {"subjects": ["gone"]},
    "JOBS": {"subjects": ["jobs"], "retention": "workqueue"},
    "KV_B": {"subjects": ["$KV.B.>"], "max_msgs_per_subject": 1},
    "ORDERS": {"subjects": ["orders"], "compression": "s2"},
}
CHECKSUMS = "find saved backups -printf '%p %m %T@\\n' -type f -exec sha256sum {} + | sort"


async def create(scene: Scene, name: str) -> None:
    await scene.app.insist(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": 3, **STREAMS[name]})


async def empty(scene: Scene, name: str) -> None:
    await scene.app.insist(f"STREAM.DELETE.{name}")
    await create(scene, name)
    (scene.servers.folder / f"{name}.progress").unlink(missing_ok=True)


async def payloads(scene: Scene, name: str) -> list[bytes]:
    return [it["data"] for it in await scene.after(name, 0)]


async def expect(scene: Scene, directory: str, options: str, succeeds: bool, *texts: str) -> None:
    has_succeeded, output = await scene.servers.attempt(script_on(scene.servers, directory, options), "app")
    words = " ".join(output.split())
    assert has_succeeded == succeeds and all(it in words for it in texts) and "Traceback" not in output, output
    assert not list(scene.servers.folder.glob("republish-*")), "the second copy is still there"


async def destroy_cluster(scene: Scene) -> None:
    await scene.app.close()
    await scene.servers.close()
    await scene.servers.run(f"rm -r {' '.join(NAMES)}")


async def form_cluster(scene: Scene) -> None:
    """A new group on 2.10 can leave a server out, so this starts afresh until an R3 stream finds its servers."""
    servers = scene.servers

    async def has_stream() -> bool:
        return bool(await scene.app.ask("STREAM.CREATE.GONE", {"name": "GONE", "num_replicas": 3, **STREAMS["GONE"]}))

    for _ in range(4):
        for name in NAMES:
            await servers.start(name)
        scene.app = Application(await connect(servers, "app"), (), ())
        with contextlib.suppress(Failed):
            return await until("the cluster has formed", has_stream, 30)
        await destroy_cluster(scene)
    raise Failed("the cluster does not form")


async def lose_streams(scene: Scene) -> None:
    servers = scene.servers
    await form_cluster(scene)
    for name in STREAMS:
        await create(scene, name)
    await scene.add_consumer("JOBS")
    for number in range(5):
        for subject in ("gone", "jobs", "orders", f"$KV.B.{number % 2}"):
            await scene.put(subject, b"%d" % number)
    await scene.work("JOBS", 2)
    for name in ("JOBS", "ORDERS"):
        await servers.run(f"nats backup stream {name} backups/{name.lower()} --no-consumers", "app")

    async def has_replicated() -> bool:
        reply = await admin.request("$SYS.REQ.SERVER.PING.JSZ", b'{"streams":true,"server_name":"s3"}', 60)
        accounts = json.loads(reply.data)["data"]["account_details"]
        counts = {it["name"]: it["state"]["messages"] for each in accounts for it in each.get("stream_detail", [])}
        return counts == {"GONE": 5, "JOBS": 3, "KV_B": 2, "ORDERS": 5}

    admin = await connect(servers, "admin")
    await until("s3 has every message", has_replicated)
    await admin.close()
    await servers.stop("s3", signal.SIGINT)
    other = "saved/jetstream/OTHER/streams"
    await servers.run(f"cp -a s3 saved && mkdir -p {other} && cp -a {SAVED}/ORDERS {other}")
    await destroy_cluster(scene)
    await form_cluster(scene)
    for name in STREAMS:
        await create(scene, name)
    await scene.app.insist("STREAM.DELETE.GONE")


async def check_store(scene: Scene) -> None:
    table = ("GONE 5 - - - FAILED", "JOBS 3 0 3 0 ready", "KV_B 2 0 2 0 ready", "ORDERS 5 0 5 0 ready")
    await expect(scene, "saved", "", False, *table, "stream not found", "as a user of each of: OTHER")
    assert [await scene.last(it) for it in ("JOBS", "KV_B", "ORDERS")] == [0, 0, 0]
    await expect(scene, "saved/jetstream", "KV_B --publish", True, "KV_B 2 0 2 0 published 2")
    assert await scene.last("ORDERS") == 0
    await expect(scene, "saved", "--publish", False, "KV_B 2 2 0 0 nothing to publish", "these streams: GONE")
    await create(scene, "GONE")
    await expect(scene, "saved", "--publish", True, "GONE 5 0 5 0 published 5", "ORDERS 5 5 0 0 nothing")
    for name, first in (("GONE", 0), ("JOBS", 2), ("KV_B", 3), ("ORDERS", 0)):
        assert await payloads(scene, name) == [b"%d" % it for it in range(first, 5)], name


async def check_backups(scene: Scene) -> None:
    await empty(scene, "JOBS")
    await expect(scene, "backups", "--publish", True, "JOBS 3 0 3 0 published 3", "ORDERS 5 5 0 0 nothing")
    assert await payloads(scene, "JOBS") == [b"2", b"3", b"4"]
    await scene.servers.run("cp -a backups/orders cut && truncate -s -60 cut/*.s2")
    await expect(scene, "cut", "", False, "ORDERS - - - - FAILED")
    await scene.servers.run("cp -a backups/orders short")
    file = scene.servers.folder / "short/backup.json"
    backup = json.loads(file.read_text())
    backup["state"]["messages"] += 2
    file.write_text(json.dumps(backup))
    await expect(scene, "short", "", False, "2 messages fewer")


async def check_moved_directory(scene: Scene) -> None:
    """Procedures move a stream's directory out of the store, together with its Raft logs."""
    await scene.servers.run(f"mkdir moved && cp -a {SAVED}/ORDERS moved/renamed && cp -a saved/jetstream/SYS/_js_/S-* moved")
    await expect(scene, "moved", "", True, "RESULT ORDERS 5 5 0 0 nothing", "doesn't show its account")
    await scene.servers.run("touch moved/renamed/meta.key")
    await expect(scene, "moved", "", False, "encrypted")


async def check_damage(scene: Scene) -> None:
    """Without an index, the server cuts off a block at a damaged record, but also removes deleted messages."""
    await empty(scene, "GONE")
    await scene.servers.run("cp -a saved/jetstream/APP damaged && rm damaged/streams/*/msgs/index.db")
    await expect(scene, "damaged", "--account damaged", True, "GONE 5 0 5 0 ready", "JOBS 3 3 0 0 nothing")
    directory, block = "damaged/streams/GONE", scene.servers.folder / "damaged/streams/GONE/msgs/1.blk"
    intact, options = block.read_bytes(), "--account damaged --publish"
    block.write_bytes(intact[:-3])
    await expect(scene, directory, options, False, "bytes of 1.blk are unreadable, after message 4")
    block.write_bytes(intact.replace(b"gone0", b"gone?"))
    await expect(scene, directory, options, False, "unreadable: 1-5")
    block.write_bytes(intact.replace(b"gone2", b"gone?"))
    await expect(scene, directory, options, False, "unreadable: 3-5", "FAILED; see --skip-unreadable")
    await expect(scene, directory, f"{options} --skip-unreadable", True, "published 2; the copy is damaged")
    await expect(scene, "saved", "GONE --publish", True, "published 3")
    assert await payloads(scene, "GONE") == [b"%d" % it for it in range(5)]


async def check_missing_blocks(scene: Scene) -> None:
    """A server rebuilds its index from the blocks that are left, and reports no loss. Each record has 35 bytes."""
    await scene.app.ask("STREAM.DELETE.GONE")
    await create(scene, "GONE")
    (scene.servers.folder / "GONE.progress").unlink(missing_ok=True)
    for change, count in (("rm 1.blk", 5), (": > 1.blk", 5), ("truncate -s 70 1.blk", 3)):
        await scene.servers.run(f"rm -rf partial && cp -a {SAVED}/GONE partial && cd partial/msgs && {change}")
        await expect(scene, "partial", "--publish", False, f"{count} messages fewer than its index.db")
    await expect(scene, "partial", "--skip-unreadable", True, "GONE 2 0 2 0 ready; the copy is damaged")


async def check_outdated_index(scene: Scene) -> None:
    """After a crash, the index still counts the jobs that were finished since it was written."""
    alone = Scene(Servers(scene.servers.binary, scene.servers.folder / "alone", ()))
    alone.servers.folder.mkdir()
    try:
        await alone.start()
        await alone.app.insist("STREAM.CREATE.JOBS", {"name": "JOBS", **STREAMS["JOBS"]})
        await alone.add_consumer("JOBS")
        for number in range(3):
            await alone.put("jobs", b"%d" % number)
        await alone.restart("true")
        for count, left in ((1, 2), (2, 0)):

            async def has_removed(left: int = left) -> bool:
                return bool((await alone.app.insist("STREAM.INFO.JOBS"))["state"]["messages"] == left)

            await alone.work("JOBS", count)
            await until("the jobs are removed", has_removed)
            await empty(scene, "JOBS")
            await expect(scene, "alone/s1", "", True, f"RESULT JOBS {left} 0")
        await alone.app.close()
    finally:
        await alone.servers.close()


async def check_unloadable_block(scene: Scene) -> None:
    """From 2.15 on, a server refuses the whole stream for a compressed block that it cannot read."""
    await scene.servers.run(f"cp -a {SAVED}/ORDERS unloadable && rm unloadable/msgs/index.db")
    (scene.servers.folder / "unloadable/msgs/1.blk").write_bytes(b"cmp\x01\x64" + b"?" * 100)
    await expect(scene, "unloadable", "", False, "the copy is damaged")


async def check_refusals(scene: Scene) -> None:
    await scene.servers.run("mkdir nothing two && cp -a backups/orders two/a && cp -a backups/orders two/b")
    await expect(scene, "saved/jetstream/OTHER/streams/ORDERS", "--publish", False, "no streams of the account APP")
    await expect(scene, "saved", "--account OTHER", True, "RESULT ORDERS 5 5")
    await expect(scene, "saved", "TYPO", False, "has no stream TYPO")
    await expect(scene, "saved", "--nats-server absent", False, "cannot find absent")
    await expect(scene, "saved", "ORDERS --nats-server false", False, "did not start")
    await expect(scene, "nothing", "", False, "no stream and no backup")
    await expect(scene, "two", "", False, "several copies of ORDERS")
    await expect(scene, "s1.conf", "", False, "not a directory")
    await expect(scene, ".", "", False, "run it outside")


async def check_incomplete_backup(scene: Scene) -> None:
    await scene.servers.run("mkdir half && cp -a backups/orders half/a && cp -a backups/jobs half/b && rm half/b/backup.json")
    await expect(scene, "half", "", False, "half/b has an archive, but no backup.json")


async def check_missing_credentials(scene: Scene) -> None:
    for variable in ("NATS_CREDS", "NATS_CA", "NATS_CERT"):
        has_succeeded, output = await scene.servers.attempt(f"{variable}=typo {script_on(scene.servers, 'saved')}", "app")
        assert not has_succeeded and f"cannot read {variable}" in output and "typo" in output, output
    # nats-py needs this optional package for a credentials file.
    await scene.servers.run("mkdir lacking && echo 'raise ModuleNotFoundError(\"no nkeys\")' > lacking/nkeys.py")
    command = script_on(scene.servers, "saved").replace("PYTHONPATH=", "NATS_CREDS=s1.conf PYTHONPATH=lacking:")
    has_succeeded, output = await scene.servers.attempt(command, "app")
    assert not has_succeeded and "Install nats-py" in output and "Traceback" not in output, output


async def start_slowly(scene: Scene) -> tuple[asyncio.subprocess.Process, int]:
    """Returns the script and its server, which is a wrapper that never becomes ready, so the second copy stays."""
    servers = scene.servers
    wrapper, pid = servers.folder / "slow", servers.folder / "slow.pid"
    wrapper.write_text(f"#!/bin/sh\necho $$ > {pid}.part && mv {pid}.part {pid}\nexec sleep 60\n")
    wrapper.chmod(0o755)
    pid.unlink(missing_ok=True)
    command = f"exec {script_on(servers, 'saved', '--nats-server ./slow')} >/dev/null 2>&1"
    process = await asyncio.create_subprocess_shell(command, env=servers.environment("app"), cwd=servers.folder)

    async def has_started() -> bool:
        return pid.exists()

    await until("the script starts its server", has_started)
    return process, int(pid.read_text())


async def check_termination(scene: Scene) -> None:
    process, server = await start_slowly(scene)
    process.terminate()
    assert await process.wait() == 1 and not list(scene.servers.folder.glob("republish-*"))
    assert not (await scene.servers.attempt(f"kill -0 {server}"))[0]


async def check_kill(scene: Scene) -> None:
    """The script cannot clean up after SIGKILL, which it gets if it runs out of memory."""
    process, server = await start_slowly(scene)
    process.kill()
    await process.wait()

    async def has_exited() -> bool:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            return "(zombie)" in Path(f"/proc/{server}/status").read_text()
        return True

    await until("the standalone server exits", has_exited, 20)
    [leftover] = scene.servers.folder.glob("republish-*")
    output = await scene.servers.run(script_on(scene.servers, "saved", "ORDERS"), "app")
    assert f"{leftover.name} is another run's temporary copy" in output, output
    shutil.rmtree(leftover)


async def check_busy_cluster(scene: Scene) -> None:
    """s3 crashes under traffic and returns without its store, so only its R1 streams lose messages."""
    servers, on_s3 = scene.servers, {"num_replicas": 1, "placement": {"tags": ["s3"]}}
    configs: dict[str, dict[str, Any]] = {
        "EVENTS": {"num_replicas": 3, "retention": "interest"},
        "TASKS": {"num_replicas": 3, "retention": "workqueue"},
        "R1_LOG": on_s3,
        "R1_IDLE": on_s3 | {"retention": "workqueue"},
        "R1_$TASKS": on_s3 | {"retention": "workqueue"},
    }
    healthy, is_running = ("EVENTS", "TASKS"), True

    async def finish_jobs(name: str, count: int) -> None:
        for _ in range(count):
            await scene.put(name, b"new")
            await scene.work(name, 1)

    async def keep_busy() -> None:
        while is_running:
            for name in healthy:
                await finish_jobs(name, 1)
            await asyncio.sleep(0.05)

    async def has_backlog() -> bool:
        blocks = [servers.store("s3") / f"jetstream/APP/streams/{it}/msgs/1.blk" for it in configs]
        return all(it.exists() and b"old 4" in it.read_bytes() for it in blocks)

    async def has_leaders() -> bool:
        infos = [await scene.app.ask(api) for it in configs for api in (f"STREAM.INFO.{it}", f"CONSUMER.INFO.{it}.worker")]
        return all(it.get("cluster", {}).get("leader") for it in infos)

    for name, config in configs.items():
        await scene.app.insist(f"STREAM.CREATE.{name}", {"name": name, **config})
        await scene.add_consumer(name)
        for number in range(5):
            await scene.put(name, b"old %d" % number)
    await until("s3 has the backlog", has_backlog)
    await servers.stop("s3", signal.SIGKILL)
    await servers.run("mv s3 crashed && cd crashed/jetstream/APP/streams && rm -rf " + " ".join(STREAMS))
    await servers.start("s3")
    await until("every stream and consumer has a leader", has_leaders)
    for name in healthy:
        await scene.work(name, 5)
    # Both pass the sequences of the copy. The queue is empty again, so it looks just like the healthy ones.
    for name in ("R1_LOG", "R1_$TASKS"):
        await finish_jobs(name, 8)

    traffic = asyncio.create_task(keep_busy())
    left_out = "0 5 LEFT OUT; no evidence of loss for 5 messages; to publish them, add"
    rows = (f"{left_out} EVENTS", f"{left_out} TASKS", f"R1_$TASKS 5 0 {left_out} 'R1_$TASKS'")
    try:
        await expect(scene, "crashed", "", False, *rows, "R1_IDLE 5 0 5 0 ready", "R1_LOG 5 8 5 0 ready")
    finally:
        is_running = False
        await traffic
    before = [await scene.last(it) for it in healthy]
    await expect(scene, "crashed", "--publish", False, *rows, "R1_IDLE 5 0 5 0 published 5", "R1_LOG 5 8 5 0 published 5")
    assert (servers.folder / "TASKS.preview").read_text().count("skip, because nothing shows") == 5
    # An answer that one stream needs must not release the others.
    await expect(scene, "crashed", "--publish --gaps publish --repeats publish", False, *rows, "R1_LOG 5 13 0 0 nothing")
    await expect(scene, "crashed", "--publish --repeats skip", True, "5 0 0 5 nothing to publish; --repeats skip left out 5")
    assert not await payloads(scene, "R1_$TASKS")
    await expect(scene, "crashed", "--publish 'R1_$TASKS'", True, "R1_$TASKS 5 0 5 0 published 5")
    old = [b"old %d" % it for it in range(5)]
    assert [await payloads(scene, it) for it in ("R1_IDLE", "R1_$TASKS", "R1_LOG")] == [old, old, [b"new"] * 8 + old]
    assert [await scene.last(it) for it in healthy] == before


async def check_resuming_without_names(scene: Scene) -> None:
    """The first run takes the stream past the copy's sequences, which were the evidence of the loss."""
    await empty(scene, "JOBS")
    await scene.add_consumer("JOBS")
    for _ in range(4):
        await scene.put("jobs", b"new")
    await scene.work("JOBS", 4)
    config = {"name": "JOBS", "num_replicas": 3, **STREAMS["JOBS"]}
    await scene.app.insist("STREAM.UPDATE.JOBS", config | {"max_msgs": 2, "discard": "new"})
    await expect(scene, "backups/jobs", "--publish", False, "message 5 was rejected")
    await scene.work("JOBS", 2)
    await expect(scene, "backups/jobs", "--publish", True, "published 1")
    assert await payloads(scene, "JOBS") == [b"4"]


CHECKS = (
    check_store,
    check_backups,
    check_moved_directory,
    check_damage,
    check_missing_blocks,
    check_outdated_index,
    check_unloadable_block,
    check_refusals,
    check_incomplete_backup,
    check_missing_credentials,
    check_termination,
    check_kill,
    check_resuming_without_names,
    check_busy_cluster,
)


async def main(binary: Path, names: list[str]) -> None:
    servers = Servers(binary, Path(tempfile.mkdtemp(prefix="republishing-")), NAMES)
    scene, checks = Scene(servers), {it.__name__: it for it in CHECKS}
    try:
        await lose_streams(scene)
        before = await servers.run(CHECKSUMS)
        for name in names or checks:
            await checks[name](scene)
        assert await servers.run(CHECKSUMS) == before, "the script has changed the copy"
        await scene.app.close()
    finally:
        await servers.close()
    shutil.rmtree(servers.folder)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve(), sys.argv[2:]))
