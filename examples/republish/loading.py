"""Finds the streams in a saved store or a backup, and serves each from a standalone server."""

import argparse
import asyncio
import contextlib
import ctypes
import itertools
import json
import secrets
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from basics import TICKER, TIMEOUT, Json, Stop
from nats.aio.client import Client
from streams import Stream, account_of, connect

# A server recovers the whole stream before it accepts connections.
START_TIMEOUT = 3600
CHUNK_BYTES = 128 * 1024
ARCHIVES = ("stream.arc.s2", "stream.tar.s2")
SCRATCH_PREFIX = "republish-"
PR_SET_PDEATHSIG = 1


@dataclass
class SavedStream:
    name: str
    directory: Path
    # None if the path doesn't show it.
    account: str | None
    # The contents of backup.json, if this is a backup.
    backup: Json | None


def read_saved_stream(directory: Path) -> SavedStream:
    account = directory.parents[1].name if directory.parent.name == "streams" else None
    if (file := directory / "backup.json").exists():
        try:
            backup = json.loads(file.read_bytes())
            return SavedStream(str(backup["config"]["name"]), directory, None, backup)
        except (ValueError, KeyError, TypeError) as error:
            raise Stop(f"{file} is damaged") from error
    name = directory.name
    # The blocks' checksums depend on the stream's name, and the directory may have been renamed.
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        name = str(json.loads((directory / "meta.inf").read_bytes())["name"])
    return SavedStream(name, directory, account, None)


def find_saved_streams(directory: Path) -> Iterator[SavedStream]:
    """Raises an error for a directory that it cannot list, which could hold streams."""
    entries = {it.name: it for it in directory.iterdir()}
    # A Raft log has the same layout as a stream.
    if directory.name in ("_js_", "lost+found") or entries.keys() & {"peers.idx", "tav.idx"}:
        return
    is_in_store = directory.parent.name == "streams" and not directory.name.startswith(".")
    if is_in_store or entries.keys() & {"backup.json", "meta.inf", "msgs"}:
        yield read_saved_stream(directory)
        return
    if entries.keys() & ARCHIVES:
        raise Stop(f"{directory} has an archive, but no backup.json. Complete that backup, or move it away")
    for _, entry in sorted(entries.items()):
        if entry.is_dir():
            yield from find_saved_streams(entry)


async def select_streams(cluster: Client, arguments: argparse.Namespace) -> list[SavedStream]:
    directory = arguments.directory.resolve()
    if not directory.is_dir():
        raise Stop(f"{directory} is not a directory. If it is an archive, unpack it first")
    if Path.cwd().is_relative_to(directory):
        raise Stop(f"this writes files to the current directory, so run it outside {directory}")
    found = list(find_saved_streams(directory))
    if accounts := {it.account for it in found if it.account}:
        account = arguments.account or await account_of(cluster)
        if account not in accounts:
            raise Stop(
                f"{directory} has no streams of the account {account}, only of {', '.join(sorted(accounts))}."
                " Connect as a user of that account, or add --account if it has another name now"
            )
        if others := sorted(accounts - {account}):
            print(f"This covers the account {account}. Run it in another directory as a user of each of: {', '.join(others)}.")
        found = [it for it in found if it.account in (account, None)]
    if absent := set(arguments.streams) - {it.name for it in found}:
        raise Stop(f"{directory} has no stream {', '.join(sorted(absent))}")
    found = [it for it in found if it.name in arguments.streams or not arguments.streams]
    if not found:
        raise Stop(f"{directory} has no stream and no backup")
    for name, count in Counter(it.name for it in found).items():
        if count > 1:
            places = ", ".join(str(it.directory) for it in found if it.name == name)
            raise Stop(f"there are several copies of {name}, so take one at a time, the newest first: {places}")
    if not all(it.account for it in found):
        print("The copy doesn't show its account, so make sure that you have connected to the right one.")
    return found


def report_leftovers() -> None:
    """They are not deleted, because the other run may still be going."""
    for path in Path.cwd().glob(f"{SCRATCH_PREFIX}*/conf"):
        print(f"{path.parent} is another run's temporary copy. Delete it if that run has ended.")


def exit_with_parent() -> Callable[[], object] | None:
    """Returns what a child calls so that Linux kills it if the script is killed, as when it runs out of memory."""
    return partial(ctypes.CDLL(None).prctl, PR_SET_PDEATHSIG, int(signal.SIGKILL)) if sys.platform == "linux" else None


@contextlib.asynccontextmanager
async def standalone_server(binary: str, directory: Path) -> AsyncIterator[Client]:
    """Runs a server on the store in this directory. Its token keeps the machine's other users out."""
    token, log = secrets.token_hex(), directory / "log"
    settings = {"listen": "127.0.0.1:-1", "ports_file_dir": ".", "max_payload": 2**26, "authorization": {"token": token}}
    # The default limit is a share of the free space, which the copy has already used. A sync would compact blocks.
    jetstream = {"store_dir": ".", "max_file_store": 2**60, "sync_interval": "1000h"}
    (directory / "conf").write_text(json.dumps(settings | {"jetstream": jetstream}))
    with log.open("w") as output:
        server = await asyncio.create_subprocess_exec(
            binary, "-c", "conf", cwd=directory, stdout=output, stderr=output, preexec_fn=exit_with_parent()
        )
    try:
        deadline, urls = time.monotonic() + START_TIMEOUT, list[str]()
        while not urls:
            if server.returncode is not None or time.monotonic() > deadline:
                raise Stop("\n  ".join([f"{binary} did not start:", *log.read_text().splitlines()[-5:]]))
            await asyncio.sleep(0.02)
            TICKER.show("waiting for the standalone server")
            with contextlib.suppress(StopIteration, ValueError):
                urls = json.loads(next(directory.glob(f"*_{server.pid}.ports")).read_bytes())["nats"]
        client = await connect("the standalone server", {"servers": urls, "token": token})
        try:
            yield client
        finally:
            await client.close()
    finally:
        if server.returncode is None:
            server.kill()
        await server.wait()


async def restore_backup(copy: Stream, saved: SavedStream, backup: Json) -> None:
    """Restores it without its limits, retention and sources, which would change its messages."""
    archives = [it for name in ARCHIVES if (it := saved.directory / name).exists()]
    if not archives:
        raise Stop(f"{saved.directory} has no archive beside backup.json")
    config = {"name": saved.name, "storage": "file", "subjects": backup["config"].get("subjects") or ["unused"]}
    subject = (await copy.ask("STREAM.RESTORE", config=config, state=backup.get("state", {})))["deliver_subject"]
    with archives[0].open("rb") as archive:
        # An empty chunk ends the upload.
        for chunk in itertools.chain(iter(lambda: archive.read(CHUNK_BYTES), b""), [b""]):
            reply = (await copy.client.request(subject, chunk, TIMEOUT if chunk else START_TIMEOUT)).data
            if reply and (not reply.startswith(b"{") or "error" in json.loads(reply)):
                reason = json.loads(reply)["error"]["description"] if reply.startswith(b"{") else reply.decode()
                raise Stop(f"cannot load the backup ({reason}). One with replicated consumers needs --no-consumers")
    await copy.refresh()
    # A restore leaves out the messages whose TTL has passed.
    shortfall = backup.get("state", {}).get("messages", 0) - copy.state["messages"]
    if shortfall > 0 and not backup["config"].get("allow_msg_ttl"):
        copy.damage.append(f"it has {shortfall} messages fewer than backup.json says")


@contextlib.asynccontextmanager
async def load(saved: SavedStream, binary: str, parallel: int) -> AsyncIterator[Stream]:
    """Serves a second copy of the messages, because a server repairs, expires and deletes what it loads."""
    if (saved.directory / "meta.key").exists():
        raise Stop("the store is encrypted. Load it as `metawatch explain load-copy` says, and use --copy")
    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX, dir=Path.cwd()) as scratch:
        directory = Path(scratch)
        blocks = directory / "jetstream/$G/streams" / saved.name / "msgs"
        if not saved.backup:
            # A standalone server refuses a replicated stream's settings, so the blocks go into a new, plain stream.
            async with standalone_server(binary, directory) as client:
                await Stream(client, saved.name, "the copy", parallel).ask("STREAM.CREATE", name=saved.name)
            shutil.rmtree(blocks)
            blocks.mkdir()
            for file in (saved.directory / "msgs").iterdir():
                await asyncio.to_thread(shutil.copyfile, file, blocks / file.name)
        async with standalone_server(binary, directory) as client:
            copy = Stream(client, saved.name, "the copy", parallel)
            if saved.backup:
                await restore_backup(copy, saved, saved.backup)
            else:
                copy.blocks = saved.directory / "msgs", blocks
                try:
                    await copy.refresh()
                except Stop as error:
                    warnings = [it for it in (directory / "log").read_text().splitlines() if "[INF]" not in it]
                    reason = f"the server cannot load it ({error}), so the copy is damaged, or needs a later version"
                    raise Stop("\n  ".join([reason, *warnings[-5:]])) from error
            yield copy
