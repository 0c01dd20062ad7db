"""The procedures `late-restore`, `pod-restore` and `rejoin`, which must recover all that a copy holds.

They must destroy nothing if the copy is incomplete.
"""

import asyncio
import base64
import shlex
import signal
from functools import partial

from application import ARCHIVED, ARCHIVES
from busy import BUSY_STREAMS, KEYS, busy
from disks import Disk
from manual import block
from recipes import AFTER_A_LOSS, ALL, Operator, Recipe
from saved_streams import (
    later_subjects,
    message,
    publish,
    publish_again,
    recreate_consumers_ahead,
)
from servers import Failed
from write_errors import (
    FILE_STREAMS,
    STREAMS,
    choose,
    fail_and_save,
    finish,
    repair,
    wait_for_catch_up,
)

# `exec` runs BusyBox on the host. CUT drops that many bytes from the end of its output, without an error.
KUBECTL = r"""
set -o pipefail
kubectl() {
    while [ "$1" != -- ]; do shift; done
    shift
    busybox "${@/#\/data/s3}" | head -c "-${CUT:-0}"
}
"""
SAVED = "s3-saved/jetstream/APP/streams"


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
    await operator.servers.run(block("write-error", "failing_disk"))
    # The consumers' files reach the disk but the messages don't, which leaves the consumers ahead.
    await repair(operator, "s3", tuple(f"jetstream/APP/streams/{stream.name}/obs" for stream in damaged))
    await finish(operator, has_lost_messages=True)
    for stream in damaged:
        await servers.run(f"rm s3-saved/jetstream/APP/streams/{stream.name}/msgs/1.blk")
    rewritten = f"{bucket.prefix}.later.{max(bucket.acknowledged['later'])}"
    await publish(application, rewritten, b"newer")

    await recreate_consumers_ahead(operator)
    lost = sum([await publish_again(operator, stream.name, f"{SAVED}/{stream.name}") for stream in r1_streams])
    newest = await message(application, bucket.name, last_by_subj=rewritten)
    if not lost or base64.b64decode(newest["data"]) != b"newer":
        raise Failed("the repair of the disk lost nothing, or the bucket's newer value was overwritten")
    for stream in r1_streams:
        stream.is_paused = False
    operator.notes.append(f"{lost} messages were only in the copy")


async def restore_beside_publishers(operator: Operator) -> None:
    """The publishers run until step 1, so a busy queue or bucket has no message in common with its copy."""
    application, r1_streams = operator.application, operator.streams(replicas=1)
    async with busy(operator) as traffic:
        await fail_and_save(operator, ("s3",))
        traffic.keys = KEYS // 2
        await operator.servers.run(block("write-error", "failing_disk"))
        await repair(operator, "s3", ())
        await application.writes_again()
        await finish(operator, has_lost_messages=True)
        for stream in r1_streams:
            stream.is_paused = True
        await traffic.pause()
        names = (*(stream.name for stream in r1_streams), "KV_BUSY1")
        await recreate_consumers_ahead(operator, or_all_of=names)
        lost = {name: await publish_again(operator, name, f"{SAVED}/{name}") for name in names}
    for stream in r1_streams:
        stream.is_paused = False
    operator.notes.append(f"published again: { {name: count for name, count in lost.items() if count} }")


async def in_pod(operator: Operator, commands: str, server: str = "s3", fault: str = "") -> tuple[bool, str]:
    return await operator.servers.attempt(f"{fault} bash -c {shlex.quote((KUBECTL + commands).replace('s3', server))}")


async def restore_with_bad_archives(operator: Operator) -> None:
    """`pod-restore` must leave the store unchanged if an archive is cut off, or lacks a stream or its messages."""
    servers = operator.servers
    first = block("copy-store", "kubectl exec")
    last, save, replace = (block("pod-restore", text) for text in ("> s3-last", "> s3-disk", "rm -r"))
    checksums = "find s3/jetstream -type f -exec sha256sum {} + | sort"

    async def expect(succeeds: bool, commands: str, fault: str = "") -> str:
        before = await servers.run(checksums)
        has_succeeded, output = await in_pod(operator, commands, fault=fault)
        if has_succeeded != succeeds or (not succeeds and await servers.run(checksums) != before):
            raise Failed(f"wrong result, or a changed store: {fault} {commands}{output}")
        return output

    await fail_and_save(operator, ("s3",))
    for copy in (first, last):
        await expect(False, copy, "CUT=1024")
    await servers.run("test ! -e s3.tgz && test ! -e s3-last.tgz && mv s3-last.part truncated")
    skipping = await expect(True, first.replace("-- tar", "-- env /bin/tar --exclude 'LIMITS_file_1/msgs/*'"))
    listed = set((await expect(True, first)).splitlines())
    if listed - set(skipping.splitlines()) != {"APP LIMITS_file_1"} or "APP JOBS_file_1" not in listed:
        raise Failed(f"wrong list of saved streams: {skipping}")
    await expect(True, last)
    await servers.run("tar -C s3 -czf no-blocks --exclude 'LIMITS_file_1/msgs/*' jetstream")
    await servers.run("tar -C s3 -czf no-directory --exclude JOBS_file_3 jetstream")
    await servers.run(block("write-error", "failing_disk"))
    await servers.stop("s3")
    await asyncio.to_thread(Disk(servers.store("s3")).repair)
    await expect(False, save, "CUT=1024")
    await expect(False, replace)
    await expect(True, save)
    for archive in ("truncated", "no-blocks", "no-directory"):
        await expect(False, f"cp {archive} s3-last.tgz; {replace}")
    await expect(True, f"cp s3.tgz s3-last.tgz; {replace}")
    await servers.start("s3")
    await finish(operator)


async def restore_every_pod(operator: Operator) -> None:
    """The latest messages of the R3 streams are only in the copies, so step 5 must accept each of them."""
    servers, broken = operator.servers, list(ALL)
    first = block("copy-store", "kubectl exec")
    last, save, replace = (block("pod-restore", text) for text in ("> s3-last", "> s3-disk", "rm -r"))

    async def run(commands: str, server: str) -> None:
        has_succeeded, output = await in_pod(operator, commands, server)
        if not has_succeeded:
            raise Failed(f"a complete copy of {server} was refused:\n{output}")

    async def take_final_copy(server: str) -> None:
        """A file that was being written when the disk failed can become unreadable later, which step 2 allows for."""
        has_succeeded, output = await in_pod(operator, last, server)
        if not has_succeeded and "Input/output error" in output:
            operator.notes.append(f"the final copy of {server} failed, so the earlier one was used")
            await servers.run(f"cp {server}.tgz {server}-last.tgz")
        elif not has_succeeded:
            raise Failed(f"the final copy of {server} has failed:\n{output}")

    async with busy(operator) as traffic:
        await fail_and_save(operator, ALL)
        for server in ALL:
            await run(first, server)
        await traffic.pause()
        while broken:
            # The short-lived consumers write to the meta log, which takes the meta group down too.
            server = await choose(operator, broken, has_last_resort=True)
            await take_final_copy(server)
            await servers.stop(server)
            await asyncio.to_thread(Disk(servers.store(server)).repair)
            await run(save, server)
            await run(replace, server)
            await servers.start(server)
            await wait_for_catch_up(operator)
            broken.remove(server)
        await finish(operator)


async def rejoin_after_a_removal(operator: Operator) -> None:
    """The server stops before its removal, because a running one can delete its replicas during it."""
    servers = operator.servers
    await operator.application.fill_archives()
    # A running server can apply the reassignment of its streams before it disables JetStream, which deletes them
    # (seen on 2.15.3). The procedure warns of that, and cannot undo it.
    await servers.stop("s3", signal.SIGTERM)
    await servers.insist("nats server cluster peer-remove s3 --force", "admin")
    await operator.application.writes_again()
    async with operator.protecting_interest_streams():
        saved = (servers.store("s3") / "jetstream").rename(servers.folder / "saved")
        await servers.start("s3")
        await operator.await_catch_up(AFTER_A_LOSS)
    for name in ARCHIVES:
        [directory] = saved.glob(f"*/streams/{name}")
        if len(await later_subjects(operator, name, str(directory))) != ARCHIVED:
            raise Failed(f"{name} has lost messages")


BAD_COPY_RECIPES = {
    "rejoin": Recipe(rejoin_after_a_removal),
    "rejoin-operator": Recipe(rejoin_after_a_removal, has_operator=True),
    "read-only-late": Recipe(restore_after_the_start, streams=STREAMS, disks=("s3",)),
    "partial-copy": Recipe(partial(restore_after_the_start, is_partial=True), streams=FILE_STREAMS, disks=("s3",)),
    "busy-late": Recipe(restore_beside_publishers, streams=BUSY_STREAMS, disks=("s3",)),
    "truncated-archive": Recipe(restore_with_bad_archives, streams=BUSY_STREAMS, disks=("s3",)),
    "busy-pods": Recipe(restore_every_pod, streams=BUSY_STREAMS, disks=ALL),
}
