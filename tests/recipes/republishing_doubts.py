"""Tests that `republish.py` reports what it cannot recover or cannot know: republishing_doubts.py NATS_SERVER [CHECK...]

Each check has a stream of its own, whose name is also its subjects' prefix.
"""

import asyncio
import contextlib
import shutil
import signal
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

from republishing import Scene, Twins
from saved_streams import message, reader
from servers import HOST, Servers, until, version_of

QUEUE = {"retention": "workqueue"}
STREAMS: dict[str, dict[str, Any]] = {
    **{name: {} for name in ("GAP", "DAMAGED", "EARLY", "MIDWAY", "TWICE", "ALIKE", "MAPPED", "PURGED", "LATIN")},
    **{name: QUEUE for name in ("UNHEARD", "CUT", "FINISHED", "SKIPPED", "REQUEUED", "RELAPSED")},
    "IDS": QUEUE | {"duplicate_window": 3600 * 10**9},
    "UNIQUE": QUEUE | {"max_msgs_per_subject": 1},
    "LASTING": {},
    **{f"KV_{name}": {"max_msgs_per_subject": 1} for name in ("GAP", "MIDWAY", "TWICE")},
    "TRIMMED": {"max_msgs": 5},
    "ROLLED": {"allow_rollup_hdrs": True, "max_msgs_per_subject": 2},
}


def config(name: str) -> dict[str, Any]:
    return {"name": name, "subjects": [f"{name}.>"], **STREAMS[name]}


async def fill(side: Scene | Twins, name: str, numbers: Iterable[int]) -> None:
    for number in numbers:
        await side.put(f"{name}.n", b"%d" % number)


def numbered(*numbers: int) -> list[str]:
    return [f"n={it}" for it in numbers]


async def expect(twins: Twins, name: str, options: str, succeeds: bool, *texts: str) -> None:
    await twins.scene.expect(name, f"--copy {twins.url} {options}", succeeds, *texts)


async def delete(scene: Scene, name: str, sequences: Iterable[int]) -> None:
    for sequence in sequences:
        await scene.app.insist(f"STREAM.MSG.DELETE.{name}", {"seq": sequence, "no_erase": True})


@contextlib.asynccontextmanager
async def interrupting(scene: Scene, payload: bytes, action: Callable[[], Awaitable[bool]]) -> AsyncIterator[str]:
    """Yields the URL of a proxy that acts before it first forwards this payload, and disconnects if that returns False."""

    async def serve(client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        server, to_server = await asyncio.open_connection(HOST, scene.servers.ports["s1"][0])

        async def answer() -> None:
            while data := await server.read(2**16):
                to_client.write(data)

        answering, has_acted = asyncio.create_task(answer()), False
        with contextlib.suppress(ConnectionError):
            while frame := await client.readline():
                if frame.startswith((b"PUB ", b"HPUB ")):
                    frame += await client.readexactly(int(frame.split()[-1]) + 2)
                if frame.endswith(b"\r\n%b\r\n" % payload) and not has_acted:
                    has_acted = True
                    if not await action():
                        break
                to_server.write(frame)
        answering.cancel()
        to_client.close()
        to_server.close()

    async with await asyncio.start_server(serve, HOST, 0) as proxy:
        yield f"nats://{HOST}:{proxy.sockets[0].getsockname()[1]}"


async def recover_with_intruder(twins: Twins, name: str, before: bytes, stored: int, subject: str) -> str:
    """Another publisher writes when the stream has stored that many messages, in the middle of a batch."""

    async def has_stored() -> bool:
        return await twins.scene.last(name) == stored

    async def intrude() -> bool:
        await until("the earlier messages are stored", has_stored)
        await twins.scene.put(subject, b"new")
        return True

    async with interrupting(twins.scene, before, intrude) as url:
        has_succeeded, output = await twins.scene.servers.attempt(f"NATS_URL={url} {twins.command(name)}", "app")
    assert not has_succeeded and "something else publishes" in output, output
    return output


async def share_messages(scene: Scene) -> None:
    for name in STREAMS:
        await scene.app.insist(f"STREAM.CREATE.{name}", config(name))
    for name, count in {"GAP": 1000, "FINISHED": 80, "SKIPPED": 9, "TRIMMED": 5, "TWICE": 2, "DAMAGED": 2}.items():
        await fill(scene, name, range(1, count + 1))
    for key in ("lost", "rewritten", "last"):
        await scene.put(f"KV_GAP.{key}", b"shared")
    for subject in ("total", "limited", "last"):
        await scene.put(f"ROLLED.{subject}", b"shared")
    await scene.put("KV_TWICE.same", b"shared")
    await fill(scene, "PURGED", [1, 2])
    for key in "abc":
        await scene.put("IDS.n", key.encode(), {"Nats-Msg-Id": key})
        await scene.put(f"UNIQUE.{key}", key.encode())


async def check_gap(twins: Twins) -> None:
    await delete(twins.scene, "GAP", range(419, 837))
    await expect(twins, "GAP", "--publish", False, "lacks 418 messages", "419-836")
    await expect(twins, "GAP", "--start 830 --publish --gaps skip", True, "7 to skip", "nothing to publish")
    await expect(twins, "GAP", "--start 830", False, "lacks 7 messages", "830-836")
    await expect(twins, "GAP", "--publish --gaps publish", True, "Published 418 messages")
    (twins.scene.servers.folder / "GAP.progress").unlink()
    await expect(twins, "GAP", "--start 830 --publish", True, "nothing to publish")
    await twins.expect("GAP", *numbered(*range(1, 419), *range(837, 1001), *range(419, 837)))


async def check_gap_in_bucket(twins: Twins) -> None:
    await delete(twins.scene, "KV_GAP", [1])
    await twins.scene.put("KV_GAP.rewritten", b"new")
    await expect(twins, "KV_GAP", "--publish", False, "lacks 1 messages")
    await expect(twins, "KV_GAP", "--publish --gaps publish", True, "Published 1 messages")
    await twins.expect("KV_GAP", "last=shared", "rewritten=new", "lost=shared")


async def check_gap_in_drained_queue(twins: Twins) -> None:
    """The worker has passed over the missing jobs, so the queue looks as if it had finished them."""
    await delete(twins.scene, "SKIPPED", range(4, 7))
    await twins.scene.add_consumer("SKIPPED")
    await twins.scene.work("SKIPPED", 6)
    await expect(twins, "SKIPPED", "--publish", False, "lacks 9 messages", "1-9")


async def check_lost_last_message(twins: Twins) -> None:
    """An emptied stream can still know the sequence and time of its last message."""
    await twins.scene.app.insist("STREAM.PURGE.PURGED")
    await expect(twins, "PURGED", "--publish --gaps publish", True)
    await expect(twins, "PURGED", "--publish", True, "nothing to publish")
    await twins.expect("PURGED", *numbered(1, 2))


async def check_own_id_is_no_retry(twins: Twins) -> None:
    """The duplicate window still has the IDs of the deleted jobs themselves."""
    await twins.scene.put("IDS.n", b"new", {"Nats-Msg-Id": "new"})
    await delete(twins.scene, "IDS", [1, 2])
    await expect(twins, "IDS", "--publish --gaps publish", True, "Published 2 messages")
    await twins.expect("IDS", "n=c", "n=new", "n=a", "n=b")


async def check_limits_are_no_gap(twins: Twins) -> None:
    await fill(twins.scene, "TRIMMED", range(6, 9))
    await twins.scene.put("ROLLED.total", b"new", {"Nats-Rollup": "sub"})
    for _ in range(2):
        await twins.scene.put("ROLLED.limited", b"new")
    await expect(twins, "TRIMMED", "--publish", True, "3 to skip", "nothing to publish")
    await expect(twins, "ROLLED", "--publish", True, "2 to skip", "nothing to publish")


async def check_unreadable(twins: Twins) -> None:
    scene = twins.scene
    for payload in (b"before", b"damaged", b"after"):
        await twins.put("DAMAGED.n", payload)
    await twins.copy.close()
    await scene.servers.stop("s2", signal.SIGINT)
    await scene.servers.run("cp -a s2/jetstream/APP/streams/DAMAGED damaged")
    await twins.start()
    block = scene.servers.folder / "damaged/msgs/1.blk"
    block.write_bytes(block.read_bytes().replace(b"damaged", b"DAMAGED"))
    async with reader(scene.servers, "DAMAGED", "damaged"):
        await scene.expect("DAMAGED", "--publish", False, "the copy is damaged", "unreadable: 4")
        assert await scene.last("DAMAGED") == 2
        await scene.expect("DAMAGED", "--publish --skip-unreadable", True, "unreadable: 4")
    await twins.expect("DAMAGED", *numbered(1, 2), "n=before", "n=after")


async def check_publisher_before_first_batch(twins: Twins) -> None:
    await fill(twins, "EARLY", range(1, 21))
    await twins.recover_during_write("EARLY", "EARLY.other")
    await twins.expect("EARLY", "other=new", *numbered(*range(1, 21)))


async def check_publisher_within_batch(twins: Twins) -> None:
    await fill(twins, "MIDWAY", range(1, 7))
    output = await recover_with_intruder(twins, "MIDWAY", b"5", 4, "MIDWAY.other")
    assert "out of order: 5" in output, output
    await expect(twins, "MIDWAY", "--publish", False, "Published 1 messages", "out of order: 5")
    await expect(twins, "MIDWAY", "--publish", True, "nothing to publish")
    await twins.expect("MIDWAY", *numbered(1, 2, 3, 4), "other=new", *numbered(6, 5))


async def check_key_written_within_batch(twins: Twins) -> None:
    """The write takes the sequence of the message for `b`, which the message for `c` expects to follow."""
    for key in "abc":
        await twins.put(f"KV_MIDWAY.{key}", key.encode())
    await recover_with_intruder(twins, "KV_MIDWAY", b"b", 1, "KV_MIDWAY.c")
    await twins.recover("KV_MIDWAY")
    await twins.expect("KV_MIDWAY", "a=a", "c=new", "b=b")


async def finish_other_jobs(scene: Scene, name: str) -> None:
    await fill(scene, name, range(101, 106))
    await scene.add_consumer(name)
    await scene.work(name, await scene.last(name))


async def check_no_responders(twins: Twins) -> None:
    scene, name = twins.scene, "UNHEARD"
    await fill(twins, name, range(1, 11))
    deafen = scene.app.insist(f"STREAM.UPDATE.{name}", config(name) | {"subjects": ["elsewhere"]})
    has_succeeded, output = await twins.recover_around(name, deafen)
    assert not has_succeeded and "no responders" in output, output
    await scene.app.insist(f"STREAM.UPDATE.{name}", config(name))
    await finish_other_jobs(scene, name)
    await twins.recover(name)
    await twins.expect(name, *numbered(*range(1, 11)))


async def lose_connection(twins: Twins, name: str, before: bytes) -> None:
    async def disconnect() -> bool:
        return False

    async with interrupting(twins.scene, before, disconnect) as url:
        has_succeeded, output = await twins.scene.servers.attempt(f"NATS_URL={url} {twins.command(name)}", "app")
    assert not has_succeeded and "no acknowledgement" in output, output


async def check_lookalike(twins: Twins) -> None:
    """Another publisher's message has the sequence and the content of one that never arrived."""
    await fill(twins, "ALIKE", [1])
    await lose_connection(twins, "ALIKE", before=b"1")
    await fill(twins.scene, "ALIKE", [1])
    await twins.recover("ALIKE")
    await twins.expect("ALIKE", *numbered(1, 1))


async def check_lost_batch(twins: Twins) -> None:
    """Other jobs take the sequences of a batch that never arrived, and nothing shows whose they were."""
    scene, name = twins.scene, "CUT"
    await fill(twins, name, range(1, 12))
    await lose_connection(twins, name, before=b"5")
    await finish_other_jobs(scene, name)
    await expect(twins, name, "--publish", False, "5-9", "--unconfirmed")
    # A preview must not record the decision.
    await expect(twins, name, "--unconfirmed skip", True, "2 to publish")
    await expect(twins, name, "--publish --unconfirmed publish", True, "Published 7 messages")
    await twins.expect(name, *numbered(*range(5, 12)))


async def check_newer_copy(twins: Twins) -> None:
    """The second run has no journal, as in another directory."""
    for numbers, value in ((range(3, 6), b"older"), (range(6, 9), b"newer")):
        await fill(twins, "TWICE", numbers)
        await twins.put("KV_TWICE.key", value)
        for name in ("TWICE", "KV_TWICE"):
            await twins.recover(name)
            (twins.scene.servers.folder / f"{name}.progress").unlink(missing_ok=True)
    await twins.expect("TWICE", *numbered(*range(1, 9)))
    await twins.expect("KV_TWICE", "same=shared", "key=newer")


async def check_newer_copy_of_queue(twins: Twins) -> None:
    """Only the journal shows the jobs that were recovered and finished, although the newer copy lacks the last."""
    scene, name = twins.scene, "REQUEUED"
    await fill(twins, name, range(1, 4))
    await twins.recover(name)
    await scene.add_consumer(name)
    await scene.work(name, 3)
    await fill(twins, name, range(4, 6))
    await twins.copy.insist(f"STREAM.MSG.DELETE.{name}", {"seq": 3})
    await twins.recover(name)
    await twins.expect(name, *numbered(4, 5))
    (scene.servers.folder / f"{name}.progress").unlink()
    await expect(twins, name, "", True, "may have processed")


async def check_finished_jobs(twins: Twins) -> None:
    """Both sides still hold the first job."""
    scene, name = twins.scene, "FINISHED"
    await fill(scene, name, [81])
    await scene.add_consumer(name)
    await scene.work(name, 81, except_for=b"1")
    await expect(twins, name, "--publish", False, "may have processed 79", "2-80", "--repeats")
    await expect(twins, name, "--publish --repeats skip", True, "79 to skip", "nothing to publish")
    assert await scene.last(name) == 81
    await expect(twins, name, "--publish --repeats publish", True, "Published 79 messages")


async def check_finished_unique_jobs(twins: Twins) -> None:
    """A queue with one job for each subject is not a bucket, in which a repeated value would do no harm."""
    scene, name = twins.scene, "UNIQUE"
    await scene.put("UNIQUE.d", b"d")
    await scene.add_consumer(name)
    await scene.work(name, 4, except_for=b"a")
    await expect(twins, name, "--publish", False, "may have processed 2", "--repeats")
    await twins.expect(name, "a=a")


async def check_journal_of_another_stream(twins: Twins) -> None:
    """The new queue has passed the sequences that the journal recorded, and has no message left to compare."""
    scene, name = twins.scene, "RELAPSED"
    await fill(twins, name, range(1, 4))
    await twins.recover(name)
    await scene.app.insist(f"STREAM.DELETE.{name}")
    await scene.app.insist(f"STREAM.CREATE.{name}", config(name))
    await finish_other_jobs(scene, name)
    await expect(twins, name, "--publish", False, "the stream was replaced", "another account")
    (scene.servers.folder / f"{name}.progress").unlink()
    await twins.recover(name)
    await twins.expect(name, *numbered(1, 2, 3))


async def check_ttl_header(twins: Twins) -> None:
    """A server accepts `never` in any case, and before 2.11 the header means nothing."""
    has_ttl = not version_of(twins.scene.servers.binary).startswith("2.10.")
    settings = {"allow_msg_ttl": True} if has_ttl else {}
    aging = {"max_age": 10**9, "duplicate_window": 10**9} if has_ttl else {}
    await twins.copy.insist("STREAM.UPDATE.LASTING", config("LASTING") | settings)
    await twins.scene.app.insist("STREAM.UPDATE.LASTING", config("LASTING") | settings | aging)
    await twins.put("LASTING.n", b"1", {"Nats-TTL": "Never" if has_ttl else "1"})
    await asyncio.sleep(1.5)
    await twins.recover("LASTING")
    await twins.expect("LASTING", *numbered(1))


async def check_subject_encoding(twins: Twins) -> None:
    """The API's JSON replaces the bytes of a subject that are not UTF-8. nats-py cannot send them either."""

    async def is_stored() -> bool:
        return bool(await message(twins.copy, "LATIN", seq=1))

    _, writer = await asyncio.open_connection(HOST, twins.scene.servers.ports["s2"][0])
    writer.write(b'CONNECT {"user":"app","pass":"app"}\r\nPUB LATIN.gr\xfcn 1\r\n1\r\n')
    await until("the message is stored", is_stored)
    writer.close()
    await expect(twins, "LATIN", "--publish", False, "message 1 has a subject that is not valid UTF-8")
    await twins.expect("LATIN")


async def check_mapping(twins: Twins) -> None:
    """Before 2.11, a server cannot trace a message, so the mapping only shows once it has changed one."""
    scene, accounts = twins.scene, twins.scene.servers.accounts
    await fill(twins, "MAPPED", range(1, 4))
    scene.servers.accounts = accounts.replace("APP {", 'APP { mappings { "MAPPED.n": "MAPPED.again" },')
    await scene.restart("true")
    can_trace = not version_of(scene.servers.binary).startswith("2.10.")
    await expect(twins, "MAPPED", "", not can_trace, "subject mapping")
    await expect(twins, "MAPPED", "--publish", False, "subject mapping", "MAPPED.again")
    scene.servers.accounts = accounts
    await scene.restart("true")
    await twins.recover("MAPPED")
    await twins.expect("MAPPED", *([] if can_trace else ["again=1"]), *numbered(1, 2, 3))


CHECKS = (
    check_gap,
    check_gap_in_bucket,
    check_gap_in_drained_queue,
    check_lost_last_message,
    check_own_id_is_no_retry,
    check_limits_are_no_gap,
    check_unreadable,
    check_publisher_before_first_batch,
    check_publisher_within_batch,
    check_key_written_within_batch,
    check_no_responders,
    check_lookalike,
    check_lost_batch,
    check_newer_copy,
    check_newer_copy_of_queue,
    check_finished_jobs,
    check_finished_unique_jobs,
    check_journal_of_another_stream,
    check_ttl_header,
    check_subject_encoding,
    check_mapping,
)


async def main(binary: Path, names: list[str]) -> None:
    scene = Scene(Servers(binary, Path(tempfile.mkdtemp(prefix="republishing-")), ()))
    checks = {it.__name__: it for it in CHECKS}
    try:
        await scene.start()
        await share_messages(scene)
        twins = Twins(scene)
        await twins.split()
        for name in names or checks:
            await checks[name](twins)
        await twins.copy.close()
        await scene.app.close()
    finally:
        await scene.servers.close()
    shutil.rmtree(scene.servers.folder)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]).resolve(), sys.argv[2:]))
