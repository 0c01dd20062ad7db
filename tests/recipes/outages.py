"""Outages in which an application races the watchers. Each must page for lost streams exactly once, or never."""

import asyncio
import contextlib
import itertools
import re
import shutil
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import nats
from application import Application
from servers import Failed, Servers, until

ALL = ("s1", "s2", "s3")
# The watcher logs a critical event as an error, and a resolution as information.
EVENT = re.compile(r'(ERROR|WARN|INFO) .*check="(META_10[59])"')
# The servers delete their orphans 30 s after they start, and 2.10 can't confirm a missing stream any sooner.
SETTLED_AFTER = 50


@dataclass
class Deployment:
    """The watchers that share a subject prefix. Several deployments watch the same outage independently."""

    program: str
    name: str
    log: Path
    running: list[str] = field(default_factory=list)

    def events(self) -> list[tuple[str, str]]:
        return EVENT.findall(self.log.read_text())

    def pages(self) -> list[str]:
        """Returns the check of each page. An update of an open page doesn't count."""
        pages, levels = [], dict[str, str]()
        for level, check in self.events():
            if level == "ERROR" and levels.get(check) != level:
                pages.append(check)
            levels[check] = level
        return pages


@dataclass
class Site:
    servers: Servers
    application: Application
    deployments: list[Deployment]

    async def watch(self, watchers: int = 1) -> None:
        """The first watcher of each deployment becomes active, and takes an inventory."""
        for number in range(watchers):
            await self.start_watchers(number)
            await asyncio.sleep(12)

    async def start_watchers(self, number: int) -> None:
        for deployment in self.deployments:
            name = f"{deployment.name}-{number}"
            with deployment.log.open("a") as log:
                self.servers.processes[name] = await asyncio.create_subprocess_exec(
                    deployment.program, "run", "--prefix", deployment.name, "--state", self.servers.folder / f"{name}.json",
                    env=self.servers.environment("admin"), stdout=log, stderr=log,
                )
            deployment.running.append(name)

    async def stop_oldest_watchers(self, how: signal.Signals) -> None:
        await asyncio.gather(*(self.servers.stop(it.running.pop(0), how) for it in self.deployments))

    def reload(self, *, has_jetstream: bool) -> None:
        for name in ALL:
            (self.servers.enable_jetstream if has_jetstream else self.servers.disable_jetstream)(name)

    @contextlib.asynccontextmanager
    async def late_watchers(self) -> AsyncIterator[None]:
        """Freezes the watchers, so that the application is sure to be faster."""
        processes = [self.servers.processes[name] for it in self.deployments for name in it.running]
        for process in processes:
            process.send_signal(signal.SIGSTOP)
        yield
        for process in processes:
            process.send_signal(signal.SIGCONT)

    async def cut_power(self, seconds: float) -> None:
        await asyncio.gather(*(self.servers.stop(name, signal.SIGKILL) for name in ALL))
        await asyncio.sleep(seconds)

    async def boot(self, names: Iterable[str] = ALL, apart: float = 0) -> None:
        for name in names:
            await self.servers.start(name)
            await asyncio.sleep(apart)

    async def boot_empty(self) -> None:
        for name in ALL:
            shutil.rmtree(self.servers.store(name))
        await self.boot()

    async def complete_new_group(self) -> None:
        """A new group on 2.10 can leave a server out, and then has no room for an R3 stream."""

        async def has_room() -> bool:
            return bool(await self.application.ask("STREAM.CREATE.PROBE", {"name": "PROBE", "num_replicas": 3}))

        async def is_complete() -> bool:
            try:
                await until("an R3 stream", has_room, 20)
            except Failed:
                await self.cut_power(0)
                await self.boot_empty()
                return False
            return True

        await until("a meta group of three", is_complete)
        await self.application.insist("STREAM.DELETE.PROBE")

    async def declare(self, configs: list[dict[str, Any]]) -> None:
        await asyncio.gather(*(self.application.insist(f"STREAM.CREATE.{it['name']}", it) for it in configs))

    async def send(self, subject: str, payload: bytes = b"") -> None:
        with contextlib.suppress(nats.errors.Error):
            if self.application.client.is_connected:
                await self.application.client.publish(subject, payload, reply="ignored")

    async def create(self, replicas: Iterable[int], messages: int, **settings: int) -> list[dict[str, Any]]:
        configs = [{"name": f"KEPT{number}", "num_replicas": it, **settings} for number, it in enumerate(replicas)]

        async def is_filled(name: str) -> bool:
            for _ in range(messages):
                await self.send(name, b"message")
            return bool((await self.application.insist(f"STREAM.INFO.{name}"))["state"]["last_seq"] >= messages)

        await self.declare(configs)
        await asyncio.gather(*(until(f"{it['name']} is filled", partial(is_filled, str(it["name"]))) for it in configs))
        return configs

    def keep_publishing(self, configs: list[dict[str, Any]]) -> None:
        async def publish() -> None:
            while self.application.is_running:
                for config in configs:
                    await self.send(config["name"], b"message")
                await asyncio.sleep(0.2)

        self.application.tasks.append(asyncio.create_task(publish()))


async def lose_everything(recreated: int, site: Site) -> None:
    configs = await site.create((3, 3, 3, 1, 1), 2_000)
    site.keep_publishing(configs)
    await site.watch()
    await site.cut_power(5)
    async with site.late_watchers():
        await site.boot_empty()
        await site.complete_new_group()
        await site.declare(configs[:recreated])
    await asyncio.sleep(SETTLED_AFTER)


async def boot_under_deletions(site: Site) -> None:
    """The first server to boot has missed the last deletions, and applies them as soon as there is a quorum."""

    async def delete(configs: list[dict[str, Any]]) -> None:
        for config in itertools.islice(itertools.cycle(configs), 500):
            await site.send(f"$JS.API.STREAM.DELETE.{config['name']}")
            await asyncio.sleep(0.04)

    async def cut_power_and_boot(order: tuple[str, ...]) -> None:
        for name in order:
            await site.servers.stop(name, signal.SIGKILL)
            await asyncio.sleep(0.2)
        await asyncio.sleep(3)
        await site.boot(order, apart=6)

    site.keep_publishing((await site.create([3] * 40, 1))[:3])
    await site.watch()
    for outage in range(5):
        temporary = [{"name": f"TEMP{outage}_{number}", "num_replicas": 1 + number % 2 * 2} for number in range(12)]
        try:
            await site.declare(temporary)
        except Failed:
            # On 2.10.25, a server can lose contact with the meta leader after a power cut, and create no stream.
            await cut_power_and_boot(ALL)
            await site.declare(temporary)
        await asyncio.sleep(6)
        await asyncio.gather(cut_power_and_boot(ALL[outage % 3 :] + ALL[: outage % 3]), delete(temporary))
    await asyncio.sleep(10)


async def outlast_max_age(site: Site) -> None:
    """Before 2.12.15 and 2.14.5, the creation time can change, often only at the next restart, so there are two."""
    configs = await site.create((3, 3, 1), 100, max_age=10_000_000_000)
    await site.watch()
    await site.cut_power(12)
    async with site.late_watchers():
        await site.boot()
        # A restart doesn't change the time of the streams that were declared last, so each is declared repeatedly.
        for _ in range(3):
            await site.declare(configs)
            await asyncio.sleep(2)
        await site.cut_power(1)
        await site.boot()
        await site.declare(configs)
    await asyncio.sleep(SETTLED_AFTER)


async def delete_orphans(restarted: int, takes_over: bool, site: Site) -> None:
    async def kill_active_watcher(deployment: Deployment) -> None:
        async def has_reported() -> bool:
            return any(check == "META_109" for _, check in deployment.events())

        await until("a report of the deletion", has_reported)
        await site.servers.stop(deployment.running.pop(0), signal.SIGKILL)

    site.keep_publishing(await site.create((3, 3, 1), 10))
    await site.watch(2 if takes_over else 1)
    site.reload(has_jetstream=False)
    await asyncio.sleep(10)
    await asyncio.gather(*(site.servers.stop(name, signal.SIGTERM) for name in ALL[:restarted]))
    await site.boot(ALL[:restarted])
    if takes_over:
        await asyncio.gather(*map(kill_active_watcher, site.deployments))
    await asyncio.sleep(25 if takes_over else SETTLED_AFTER)


async def create_after_reloads(site: Site) -> None:
    """A reload keeps the server IDs, so watchers that are late take the new stream for an old one."""
    await site.create((3, 3, 1), 10)
    await site.watch()
    site.reload(has_jetstream=False)
    await asyncio.sleep(10)
    async with site.late_watchers():
        site.reload(has_jetstream=True)
        # A stream that is created before its server has joined the meta group is deleted as an orphan too.
        await asyncio.sleep(1.5)
        await site.declare([{"name": "NEW", "num_replicas": 3}])
    await asyncio.sleep(SETTLED_AFTER)


async def restart_watchers_across_reload(takes_over: bool, site: Site) -> None:
    """Only the saved inventory shows that JetStream was disabled. With a takeover, only a standby has seen it."""
    await site.create((3, 3, 1), 10)
    await site.watch(2 if takes_over else 1)
    if takes_over:
        await site.stop_oldest_watchers(signal.SIGKILL)
    site.reload(has_jetstream=False)
    await asyncio.sleep(15)
    await site.stop_oldest_watchers(signal.SIGTERM)
    site.reload(has_jetstream=True)
    await asyncio.sleep(5)
    await site.start_watchers(1 if takes_over else 0)
    await asyncio.sleep(SETTLED_AFTER)


@dataclass
class Outage:
    run: Callable[[Site], Awaitable[None]]
    # The check of each page that every deployment must send.
    pages: tuple[str, ...]
    may_warn: bool = True


OUTAGES = {
    "one-recreated": Outage(partial(lose_everything, 1), ("META_105",)),
    "all-recreated": Outage(partial(lose_everything, 5), ("META_105",)),
    "staggered-boots": Outage(boot_under_deletions, ()),
    "expired": Outage(outlast_max_age, (), may_warn=False),
    "two-orphaned": Outage(partial(delete_orphans, 2, False), ("META_109",)),
    "three-orphaned": Outage(partial(delete_orphans, 3, False), ("META_109",)),
    "two-orphaned-takeover": Outage(partial(delete_orphans, 2, True), ("META_109",)),
    "three-orphaned-takeover": Outage(partial(delete_orphans, 3, True), ("META_109",)),
    "reloaded-paused": Outage(create_after_reloads, ("META_109",)),
    "reloaded-restarted": Outage(partial(restart_watchers_across_reload, False), ("META_109",)),
    "reloaded-takeover": Outage(partial(restart_watchers_across_reload, True), ("META_109",)),
}
