"""Runs the manual's recipes on real servers while an application writes, and prints what each one costs.

It fails if a recipe harms a stream that the manual calls safe.
"""

import argparse
import asyncio
import contextlib
import json
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from application import Application, Stream, connect
from bad_copies import BAD_COPY_RECIPES
from disks import Disk
from domains import DOMAIN_RECIPES
from interest import INTEREST_RECIPES
from meta_log import META_LOG_RECIPES
from misconfigured import MISCONFIGURED_RECIPES
from msgid_mismatch import MSGID_RECIPES
from nats.aio.client import Client
from nats.aio.msg import Msg
from recipes import RECIPES, Operator, Recipe
from removed import REMOVED_RECIPES
from servers import Failed, Servers, until, version_of
from snapshots import SNAPSHOT_RECIPES
from storage_limit import STORAGE_LIMIT_RECIPES
from write_errors import WRITE_ERROR_RECIPES

ALL_RECIPES = {
    **RECIPES, **DOMAIN_RECIPES, **WRITE_ERROR_RECIPES, **BAD_COPY_RECIPES, **MSGID_RECIPES, **META_LOG_RECIPES,
    **SNAPSHOT_RECIPES, **STORAGE_LIMIT_RECIPES, **REMOVED_RECIPES, **MISCONFIGURED_RECIPES, **INTEREST_RECIPES,
}
# How Go writes a time that is not set.
ZERO_TIME = "0001-01-01T00:00:00Z"


async def shortfalls(admin: Client, application: Application) -> dict[str, int]:
    """Returns for each stream how much of the backlog its worst replica lacks. That is lost once it leads."""
    replies = await admin.subscribe(admin.new_inbox())
    await admin.publish("$SYS.REQ.SERVER.PING.JSZ", b'{"streams":true}', replies.subject)
    await asyncio.sleep(2)
    counts: dict[str, list[int]] = {}
    while replies.pending_msgs:
        for account in json.loads((await replies.next_msg()).data)["data"].get("account_details", []):
            for replica in account.get("stream_detail", []):
                counts.setdefault(replica["name"], []).append(replica["state"]["messages"])

    def shortfall(stream: Stream) -> int:
        if stream.kind == "JOBS":
            return 0
        kept = tuple(stream.acknowledged) if stream.kind in ("LIMITS", "KV") else ("later",)
        return max(0, sum(len(stream.acknowledged[part]) for part in kept) - min(counts.get(stream.name, [0])))

    return {stream.name: shortfall(stream) for stream in application.streams}


def settings(config: dict[str, Any]) -> dict[str, Any]:
    """The `nats` CLI writes some empty defaults out, and the servers keep their versions in `metadata`."""
    return {key: value for key, value in config.items() if value and value != ZERO_TIME and key != "metadata"}


async def changes(application: Application, stream: Stream, recipe: Recipe) -> list[str]:
    """Returns how a stream and its consumers differ from what they were before the recipe."""
    configs = {f"CONSUMER.INFO.{stream.name}.{name}": it for name, it in stream.consumer_configs.items()}
    found = []
    for subject, config in ({f"STREAM.INFO.{stream.name}": stream.config} | configs).items():
        name, info = subject.split(".", 2)[2], await application.insist(subject)
        before, after = settings(config), settings(info["config"])
        changed = [key for key in before | after if before.get(key) != after.get(key)]
        found += [f"{key} of {name} was {before.get(key)}, and is {after.get(key)}" for key in changed]
        replicas = 1 + len(info.get("cluster", {}).get("replicas", []))
        if replicas != min(config["num_replicas"] or stream.config["num_replicas"], recipe.servers_left):
            found.append(f"{name} has {replicas} replicas")
    return found


async def rejoins(servers: Servers) -> bool:
    """Returns whether s1 finds the others after a restart."""
    await servers.stop("s1")
    # The others try once more to reach a server that their routes do not name.
    await asyncio.sleep(10)
    await servers.start("s1")
    try:
        await servers.insist(f"nats --server {servers.urls[0]} stream ls")
    except Failed:
        return False
    return True


async def judge(admin: Client, application: Application, recipe: Recipe) -> tuple[bool, list[str]]:
    """Returns whether the recipe kept its promise, and a line about each stream that it harmed."""
    for stream in application.streams:
        stream.is_paused = True
    await asyncio.sleep(5)
    short = await shortfalls(admin, application)
    await application.read_backlogs()
    acknowledged = sum(len(numbers) for it in application.streams for numbers in it.acknowledged.values())
    missing = sum(sum(it.lost().values()) for it in application.streams)
    passed, lines = True, [f"{acknowledged} messages acknowledged, {missing} missing"]
    for stream in application.streams + application.idle_streams:
        found = await changes(application, stream, recipe)
        if stream.lost() or short.get(stream.name):
            total = sum(map(len, stream.acknowledged.values()))
            found.append(f"{stream.lost() or 0} of {total} lost, the worst replica lacks {short[stream.name]}")
        is_warned_of = stream.kind in ("INTEREST", "PAUSED") or bool(recipe.gives_up and recipe.gives_up in stream.name)
        passed &= is_warned_of or not found
        if stream.refused:
            passed = False
            found.append(f"{stream.refused} messages refused for lack of room")
        lines += [f"{stream.name}: {finding}" for finding in found]
    return passed, lines


async def attempt(servers: Servers, recipe: Recipe) -> tuple[bool, list[str]]:
    async def note(message: Msg) -> None:
        operator.events.append(json.loads(message.data))

    async def is_complete() -> bool:
        _, report = await servers.attempt("metawatch check")
        if f"{len(recipe.servers)} of {len(recipe.servers)} peers online" in report:
            return True
        # A new group on 2.10 can leave a server out, and an election doesn't always bring it in.
        if "missing from its peer list" in report or "incomplete" in report:
            for name in recipe.servers:
                await servers.stop(name, signal.SIGKILL)
                shutil.rmtree(servers.store(name) / "jetstream")
            for name in recipe.servers:
                await servers.start(name)
        return False

    servers.limits |= recipe.limits
    servers.has_groups = recipe.has_own_network
    if recipe.has_operator:
        await servers.create_operator()
    for name in recipe.servers:
        await servers.start(name)
    if recipe.has_operator:
        await servers.push_accounts()
    admin = await connect(servers, "admin")
    application = Application(await connect(servers, "app"), recipe.replicas, recipe.streams)
    operator = Operator(servers, application)
    try:
        await admin.subscribe("metawatch.alert.>", cb=note)
        await until("every server is a peer", is_complete)
        await application.start()
        await servers.watch()
        await application.writes_again()
        await recipe.steps(operator)
        await application.writes_again()
        passed, lines = await judge(admin, application, recipe)
        losses = {f"META_109: {event['summary']}" for event in operator.events if event["check"] == "META_109"}
        lines += operator.notes + sorted(losses)
        if len(recipe.routes) == 1 and not await rejoins(servers):
            return False, [*lines, "s1 does not rejoin after a restart"]
        return passed, lines
    except Failed as failure:
        return False, operator.notes + str(failure).splitlines()
    finally:
        await application.close()
        with contextlib.suppress(OSError):
            await admin.close()


async def attempt_and_stop(servers: Servers, recipe: Recipe) -> tuple[bool, list[str]]:
    disks = [Disk(servers.store(name)) for name in recipe.disks]
    try:
        for disk in disks:
            disk.create()
        return await attempt(servers, recipe)
    finally:
        await servers.close()
        for disk in disks:
            disk.unmount()


def trial_in_own_network(binary: Path, name: str) -> bool:
    unshare = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    command = [*unshare, sys.executable, "-B", __file__, str(binary), "--recipe", name, "--inside"]
    return subprocess.run(command, check=False).returncode == 0


def trial(binary: Path, name: str, is_inside: bool) -> bool:
    version = version_of(binary)
    recipe = ALL_RECIPES[name]
    if tuple(int(part) for part in re.findall(r"\d+", version)[:2]) < recipe.since:
        return True
    if recipe.has_own_network and not is_inside:
        return trial_in_own_network(binary, name)
    servers = Servers(binary, Path(tempfile.mkdtemp(prefix=f"recipe-{name}-")), recipe.routes, recipe.domain)
    passed, lines = asyncio.run(attempt_and_stop(servers, recipe))
    verdict = "ok" if passed else f"FAILED, see {servers.folder}"
    print("\n  ".join([f"{name} on v{version}: {verdict}", *lines]), flush=True)
    if passed:
        shutil.rmtree(servers.folder)
    return passed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("servers", nargs="+", type=Path, metavar="NATS_SERVER", help="a nats-server program")
    parser.add_argument("--recipe", action="append", choices=ALL_RECIPES, help="only this one; can be repeated")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    names = arguments.recipe or ALL_RECIPES
    results = [trial(binary.resolve(), name, arguments.inside) for name in names for binary in arguments.servers]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
