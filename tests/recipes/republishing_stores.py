"""Tests `republish.py --from` on a store and on backups of a cluster: republishing_stores.py NATS_SERVER"""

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


async def check_termination(scene: Scene) -> None:
    """The server is a wrapper that never becomes ready, so the signal comes while the second copy exists."""
    servers = scene.servers
    wrapper, pid = servers.folder / "slow", servers.folder / "slow.pid"
    wrapper.write_text(f"#!/bin/sh\necho $$ > {pid}.part && mv {pid}.part {pid}\nexec sleep 60\n")
    wrapper.chmod(0o755)
    command = f"exec {script_on(servers, 'saved', '--nats-server ./slow')} >/dev/null 2>&1"
    process = await asyncio.create_subprocess_shell(command, env=servers.environment("app"), cwd=servers.folder)

    async def has_started() -> bool:
        return pid.exists()

    await until("the script starts its server", has_started)
    process.terminate()
    assert await process.wait() == 1 and not list(servers.folder.glob("republish-*"))
    assert not (await servers.attempt(f"kill -0 {pid.read_text()}"))[0]


CHECKS = (check_store, check_backups, check_moved_directory, check_damage, check_refusals, check_termination)


async def main(binary: Path) -> None:
    servers = Servers(binary, Path(tempfile.mkdtemp(prefix="republishing-")), NAMES)
    scene = Scene(servers)
    try:
        await lose_streams(scene)
        before = await servers.run(CHECKSUMS)
        for check in CHECKS:
            await check(scene)
        assert await servers.run(CHECKSUMS) == before, "the script has changed the copy"
        await scene.app.close()
    finally:
        await servers.close()
    shutil.rmtree(servers.folder)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve()))
