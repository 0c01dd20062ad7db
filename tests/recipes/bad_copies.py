"""The procedures `late-restore` and `pod-restore`, which must destroy nothing if a copy is incomplete."""

import asyncio
import base64
import json
import shlex
from functools import partial
from typing import Any

import nats
from application import Application, Stream
from disks import Disk
from manual import block
from recipes import Operator, Recipe
from servers import Failed
from write_errors import FILE_STREAMS, STREAMS, fail_and_save, finish, repair

# `exec` runs BusyBox on the host. CUT drops that many bytes from the end of its output, without an error.
KUBECTL = r"""
set -o pipefail
kubectl() {
    while [ "$1" != -- ]; do shift; done
    shift
    busybox "${@/#\/data/s3}" | head -c "-${CUT:-0}"
}
"""


async def message(application: Application, stream: Stream, **selector: object) -> dict[str, Any]:
    found: dict[str, Any] = (await application.ask(f"STREAM.MSG.GET.{stream.name}", selector)).get("message", {})
    return found


async def publish(application: Application, subject: str, payload: bytes) -> None:
    reply = await application.client.request(subject, payload, 10)
    if "error" in json.loads(reply.data):
        raise Failed(f"{subject}: {reply.data.decode()}")


async def later_messages(live: Application, copy: Application, stream: Stream) -> list[dict[str, Any]]:
    """Returns what the copy has after the last message that is the same on both servers."""
    state, later = (await copy.insist(f"STREAM.INFO.{stream.name}"))["state"], []
    for sequence in range(state["last_seq"], state["first_seq"] - 1, -1):
        if saved := await message(copy, stream, seq=sequence):
            if saved == await message(live, stream, seq=sequence):
                break
            later.append(saved)
    return later[::-1]


async def recreate_consumers_ahead(operator: Operator) -> None:
    servers = operator.servers
    lost = json.loads(await servers.run("metawatch impact --format json 2>/dev/null"))["lost"]
    ahead = [(entry["stream"], entry["consumer"]) for entry in lost if "consumer" in entry]
    if ahead and "META_109" not in await servers.run("metawatch history"):
        raise Failed("the history does not show the consumers that are ahead")
    await operator.edit(operator.streams("SWITCHED", 1), "--retention limits")
    for stream, name in ahead:
        await servers.run(
            f"nats consumer info {stream} {name} -j | jq -e .config > saved.json &&"
            f" nats consumer rm {stream} {name} --force && nats consumer add {stream} --config saved.json",
            "app",
        )
    await operator.edit(operator.streams("SWITCHED", 1), "--retention interest")
    operator.notes.append(f"consumers ahead: {', '.join(map('/'.join, ahead)) or 'none'}")


async def restore_after_the_start(operator: Operator, is_partial: bool = False) -> None:
    """On Kubernetes, the server starts before anyone can put the copy back."""
    servers, application = operator.servers, operator.application
    r1_streams, [bucket] = operator.streams(replicas=1), operator.streams("KV", 1)
    # The interest stream would drop the padding that starts a second block file.
    damaged = [stream for stream in r1_streams if is_partial and stream.kind != "SWITCHED"]
    for stream in damaged:
        for number in range(9):
            await publish(application, f"{stream.prefix}.padding.{number}", bytes(10**6))
    await fail_and_save(operator, ("s3",))
    for stream in r1_streams:
        stream.is_paused = True
    await operator.gate("s3 --keep-messages")
    # The consumers' files reach the disk but the messages don't, which leaves the consumers ahead.
    await repair(operator, "s3", tuple(f"jetstream/APP/streams/{stream.name}/obs" for stream in damaged))
    await finish(operator)
    for stream in damaged:
        await servers.run(f"rm s3-saved/jetstream/APP/streams/{stream.name}/msgs/1.blk")
    rewritten = f"{bucket.prefix}.later.{max(bucket.acknowledged['later'])}"
    await publish(application, rewritten, b"newer")

    await servers.run("cp -a s3-saved standalone")
    url = await servers.start_alone("standalone")
    await servers.insist(f"nats --server {url} stream ls")
    copy = Application(await nats.connect(url, user="app", password="app"), (), ())
    lost = [(stream, saved) for stream in r1_streams for saved in await later_messages(application, copy, stream)]
    await copy.close()
    await servers.stop("standalone")
    await recreate_consumers_ahead(operator)
    for stream, saved in lost:
        # The application writes each key only once, so any value in the cluster is newer.
        if stream is not bucket or not await message(application, stream, last_by_subj=saved["subject"]):
            await publish(application, saved["subject"], base64.b64decode(saved["data"]))
    if not lost or base64.b64decode((await message(application, bucket, last_by_subj=rewritten))["data"]) != b"newer":
        raise Failed("the repair of the disk lost nothing, or the bucket's newer value was overwritten")
    for stream in r1_streams:
        stream.is_paused = False
    operator.notes.append(f"{len(lost)} messages were only in the copy")


async def restore_with_bad_archives(operator: Operator) -> None:
    servers = operator.servers
    first = block("write-error", "kubectl exec")
    last, save, replace = (block("pod-restore", text) for text in ("> s3-last", "> s3-disk", "rm -r"))
    checksums = "find s3/jetstream -type f -exec sha256sum {} + | sort"

    async def expect(succeeds: bool, commands: str, fault: str = "") -> None:
        before = await servers.run(checksums)
        has_succeeded, output = await servers.attempt(f"{fault} bash -c {shlex.quote(KUBECTL + commands)}")
        if has_succeeded != succeeds or (not succeeds and await servers.run(checksums) != before):
            raise Failed(f"wrong result, or a changed store: {fault} {commands}{output}")

    await fail_and_save(operator, ("s3",))
    for copy in (first, last):
        await expect(False, copy, "CUT=1024")
    await servers.run("test ! -e s3.tgz && test ! -e s3-last.tgz && mv s3-last.part truncated")
    await expect(True, first)
    await expect(True, last)
    await servers.run("tar -C s3 -czf partial --exclude 'LIMITS_file_1/msgs/*' jetstream")
    await operator.gate("s3 --keep-messages")
    await servers.stop("s3")
    await asyncio.to_thread(Disk(servers.store("s3")).repair)
    await expect(False, save, "CUT=1024")
    await expect(False, replace)
    await expect(True, save)
    for archive in ("truncated", "partial"):
        await expect(False, f"cp {archive} s3-last.tgz; {replace}")
    has_succeeded, output = await servers.attempt(f"cp s3.tgz s3-last.tgz; bash -c {shlex.quote(KUBECTL + replace)}")
    if not has_succeeded:
        if not output or not all(name.endswith(".tmp") or "/_js_/" in name for name in output.split()):
            raise Failed(output)
        operator.notes.append(f"the server had removed {output.split()}")
        await expect(True, "\n".join(replace.strip().splitlines()[-2:]))
    await servers.start("s3")
    await finish(operator)


BAD_COPY_RECIPES = {
    "read-only-late": Recipe(restore_after_the_start, streams=STREAMS, disks=("s3",)),
    "partial-copy": Recipe(partial(restore_after_the_start, is_partial=True), streams=FILE_STREAMS, disks=("s3",)),
    "truncated-archive": Recipe(restore_with_bad_archives, streams=FILE_STREAMS, disks=("s3",)),
}
