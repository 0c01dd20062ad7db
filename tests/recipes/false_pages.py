"""Counts the pages for lost streams, META_105 and META_109, and fails if one is false or missing.

A workload restarts healthy servers at random while an application creates and deletes streams, so any page is false.
Without permanent streams, some are expected: see docs/limits.md.
An outage follows a script, and must page once if it loses the streams.
"""

import argparse
import asyncio
import collections
import contextlib
import itertools
import random
import re
import shutil
import signal
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

import nats
from application import Application, connect
from outages import ALL, OUTAGES, Deployment, Site
from servers import Servers, until

# The watcher logs a critical event as an error.
PAGE = re.compile(r'ERROR.*check="META_10[59]".*')
MIXED = tuple(itertools.product(("file", "memory"), (1, 3)))
MEMORY = (("memory", 1), ("memory", 3))


@dataclass
class Workload:
    # The storage and the replica count of the streams that always exist, and of those that come and go.
    permanent: tuple[tuple[str, int], ...]
    temporary: tuple[tuple[str, int], ...]
    # How many temporary streams can exist at once.
    slots: int = 8


WORKLOADS = {
    "memory": Workload(MEMORY, MEMORY),
    "permanent-r1": Workload((("file", 1),), (("file", 1), ("file", 3))),
    "temporary": Workload((), MIXED),
    "often-empty": Workload((), (("file", 3),), slots=1),
}


async def create(application: Application, name: str, storage: str, replicas: int) -> None:
    if await application.ask(f"STREAM.CREATE.{name}", {"name": name, "storage": storage, "num_replicas": replicas}):
        with contextlib.suppress(nats.errors.Error):
            await application.client.request(name, b"message", 1)


async def churn(application: Application, slot: int, kinds: tuple[tuple[str, int], ...]) -> None:
    """Even slots reuse their stream's name. A deletion is repeated until it succeeds, as a controller would."""

    async def is_deleted() -> bool:
        await application.ask(f"STREAM.DELETE.{name}")
        names = await application.ask("STREAM.NAMES")
        return not application.is_running or (bool(names) and name not in (names["streams"] or []))

    for number in itertools.takewhile(lambda _: application.is_running, itertools.count()):
        name = f"TEMP{slot}_{number * (slot % 2)}"
        await create(application, name, *random.choice(kinds))
        await asyncio.sleep(random.uniform(0, 8))
        await until(f"{name} is deleted", is_deleted, 600)
        await asyncio.sleep(random.uniform(0, 4))


async def restart(servers: Servers, names: list[str], how: signal.Signals) -> None:
    await asyncio.gather(*(servers.stop(name, how) for name in names))
    await asyncio.sleep(random.uniform(0, 12))
    for name in names:
        await servers.start(name)
        await asyncio.sleep(random.choice((0, 0, 3)))


async def inject(servers: Servers, fault: str, application: Application) -> None:
    order, how = random.sample(ALL, 3), random.choice((signal.SIGKILL, signal.SIGTERM))
    batches = {
        "full restart": [order],
        "rolling restart": [[name] for name in order],
        "regained quorum": [order[:2]],
        "restart of the only peer": [["s1"]],
    }
    for names in batches[fault]:
        await restart(servers, names, how)
        await application.insist("STREAM.NAMES")
        await asyncio.sleep(5)


async def shrink_to_one_peer(servers: Servers) -> None:
    """The removed servers keep running, because s1 starts no Raft node until it has a route."""
    for name in ALL[1:]:
        # The CLI refuses to remove the leader.
        step_down = "timeout 20 nats server cluster step-down --host s1 --force"
        await servers.insist(f"nats server cluster peer-remove {name} --force || {{ {step_down}; false; }}", "admin")
        await asyncio.sleep(15)


async def run(servers: Servers, workload: Workload, options: argparse.Namespace) -> tuple[int, list[str]]:
    """Returns how many faults were injected, and a line about each one that paged."""
    if options.operator:
        await servers.create_operator()
    for name in ALL:
        await servers.start(name)
    if options.operator:
        await servers.push_accounts()
    application = Application(await connect(servers, "app"), (), ())
    log, pages = servers.folder / "watcher.log", []
    faults = ["restart of the only peer"] if options.one_peer else ["full restart", "rolling restart", "regained quorum"]
    try:
        for number, (storage, replicas) in enumerate(workload.permanent):
            config = {"name": f"KEPT{number}", "storage": storage, "num_replicas": replicas}
            await application.insist(f"STREAM.CREATE.KEPT{number}", config)
        if options.one_peer:
            await shrink_to_one_peer(servers)
        application.tasks += [
            asyncio.create_task(churn(application, slot, workload.temporary)) for slot in range(workload.slots)
        ]
        await servers.watch()
        for number, fault in enumerate(faults * options.rounds):
            await asyncio.sleep(10)
            await inject(servers, fault, application)
            # The servers look for orphans 30 s after they have started.
            await asyncio.sleep(random.choice((5, 30)))
            if found := PAGE.search(log.read_text()):
                pages.append(f"{fault}: {found[0]}")
                # The open alert would hide the next one.
                await servers.stop("watcher", signal.SIGKILL)
                log.rename(log.with_suffix(f".{number}.log"))
                shutil.rmtree(servers.folder / ".local", ignore_errors=True)
                await servers.watch()
    finally:
        await application.close()
    return len(faults) * options.rounds, pages


async def trial(name: str, options: argparse.Namespace) -> bool:
    servers = Servers(options.server.resolve(), Path(tempfile.mkdtemp(prefix=f"false-pages-{name}-")), ALL)
    try:
        faults, pages = await run(servers, WORKLOADS[name], options)
    finally:
        await servers.close()
    counts = collections.Counter(page.split(":")[0] for page in pages)
    verdict = f"FAILED {dict(counts)}, see {servers.folder}" if pages else "ok"
    print("\n  ".join([f"{name}: {len(pages)} of {faults} faults paged: {verdict}", *pages]), flush=True)
    if not pages:
        shutil.rmtree(servers.folder)
    return not pages


async def outage_trial(name: str, options: argparse.Namespace) -> bool:
    outage, programs = OUTAGES[name], ["metawatch", *options.compare]
    servers = Servers(options.server.resolve(), Path(tempfile.mkdtemp(prefix=f"false-pages-{name}-")), ALL)
    deployments = [
        Deployment(program, f"watchers{number}", servers.folder / f"watchers{number}.log")
        for number, program in enumerate(programs * options.deployments)
    ]
    try:
        for server in ALL:
            await servers.start(server)
        application = Application(await connect(servers, "app"), (), ())
        try:
            site = Site(servers, application, deployments)
            await site.complete_new_group()
            await outage.run(site)
        finally:
            await application.close()
    finally:
        await servers.close()
    verdicts = []
    for program in programs:
        own = [it for it in deployments if it.program == program]
        pages = collections.Counter(check for it in own for check in it.pages())
        warned = sum(any(level == "WARN" for level, _ in it.events()) for it in own)
        verdicts.append(all(tuple(it.pages()) == outage.pages for it in own) and (outage.may_warn or not warned))
        verdict = "ok" if verdicts[-1] else f"FAILED, see {servers.folder}"
        print(f"{name}, {program}: {len(own)} deployments, pages {dict(pages)}, {warned} warned: {verdict}", flush=True)
    if all(verdicts):
        shutil.rmtree(servers.folder)
    return verdicts[0]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server", type=Path, metavar="NATS_SERVER", help="a nats-server program")
    parser.add_argument("--workload", action="append", choices=WORKLOADS, help="only this one; can be repeated")
    parser.add_argument("--outage", action="append", choices=OUTAGES, help="only this one; can be repeated")
    parser.add_argument("--deployments", type=int, default=3, help="how many independent watchers see each outage")
    parser.add_argument("--compare", action="append", default=[], help="another metawatch to count for in an outage")
    parser.add_argument("--rounds", type=int, default=3, help="how often to inject each fault")
    parser.add_argument("--operator", action="store_true", help="run the servers in operator mode")
    parser.add_argument("--one-peer", action="store_true", help="first remove two of the three peers")
    options = parser.parse_args()
    is_chosen = options.workload or options.outage
    workloads, outages = (options.workload or [], options.outage or []) if is_chosen else (WORKLOADS, OUTAGES)
    results = [asyncio.run(outage_trial(name, options)) for name in outages]
    results += [asyncio.run(trial(name, options)) for name in workloads]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
