"""The recipes of the runbook and the procedures that stop a server or change a stream, step by step."""

import asyncio
import contextlib
import csv
import json
import os
import re
import shutil
import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import nats
from application import ARCHIVED, ARCHIVES, Application, Stream
from manual import text_of
from servers import TIMEOUT, Failed, Servers, until

ALL = ("s1", "s2", "s3")
FIVE = (*ALL, "s4", "s5")
# More messages than a replica can be behind with its acknowledgements.
LEFTOVERS = 10
# Each server takes a meta snapshot once a minute, even without a quorum (`monitorCluster`, 2.12.8 and 2.15.3).
SNAPSHOT_WAIT = 65
# The manual's wait, in seconds, which outlasts the 10 minutes for which a page about lost messages blocks `ok-to-stop`.
AFTER_A_LOSS = 1800
# R3 streams with one message each, which are created just before two servers lose their stores.
RECENT = tuple(f"RECENT{number}" for number in range(15))


@dataclass
class Operator:
    servers: Servers
    application: Application
    # Losses that the manual warns of, which are printed with the result.
    notes: list[str] = field(default_factory=list)
    # The alert events that the watcher has published.
    events: list[dict[str, Any]] = field(default_factory=list)
    is_protecting: bool = False

    def streams(self, kind: str | None = None, replicas: int | None = None) -> list[Stream]:
        streams = self.application.streams + self.application.idle_streams
        return [it for it in streams if kind in (None, it.kind) and replicas in (None, it.replicas)]

    def unprotected(self) -> list[str]:
        """The gate rightly stays shut once these have lost messages, and the trial must go on."""
        return [f"APP/{stream.name}" for stream in self.streams("INTEREST") + self.streams("PAUSED")]

    async def gate(self, arguments: str, seconds: int = TIMEOUT) -> None:
        ignored = " ".join(f"--ignore {name}" for name in self.unprotected())
        await self.servers.run(f"metawatch ok-to-stop {arguments} --wait {seconds}s {ignored}")

    async def await_catch_up(self, seconds: int = TIMEOUT) -> None:
        """No stop follows, so it doesn't matter what a restart would lose."""
        await self.gate("--any --keep-messages=false", seconds)

    async def expect_refusal(self, arguments: str, text: str) -> None:
        """Waits through "cannot tell" and other refusals for one with this text, and fails at any OK."""

        async def refuses() -> bool:
            is_allowed, answer = await self.servers.attempt(f"metawatch ok-to-stop {arguments}")
            if is_allowed:
                raise Failed(answer)
            return "NOT OK" in answer and text in answer

        await until(f"`ok-to-stop {arguments}` refuses with {text!r}", refuses, 60)

    async def named(self, key: str) -> list[Stream]:
        """Returns the protected streams that the gate's answer has in this list."""
        ignored = " ".join(f"--ignore {name}" for name in self.unprotected())
        ask = f"metawatch ok-to-stop --any --keep-messages=false --format json {ignored}"
        _, answer = await self.servers.attempt(f"{ask} 2>/dev/null")
        names = {entry["stream"] for entry in json.loads(answer)[key]}
        return [stream for stream in self.streams() if stream.name in names]

    async def replica_states(self, name: str) -> dict[str, dict[str, int]]:
        count = len(self.servers.processes.keys() & self.servers.ports.keys())
        ask = f"""nats request '$SYS.REQ.SERVER.PING.JSZ' '{{"streams":true}}' --raw --replies {count}"""
        return {
            reply["server"]["name"]: replica["state"]
            for reply in map(json.loads, filter(None, (await self.servers.run(ask)).splitlines()))
            for account in reply["data"].get("account_details", [])
            for replica in account.get("stream_detail", [])
            if replica["name"] == name
        }

    async def removed(self, stream: Stream) -> dict[str, int]:
        """Returns how many messages each replica has removed. Unlike its count, new messages do not change that."""
        states = await self.replica_states(stream.name)
        return {server: state["last_seq"] - state["messages"] for server, state in states.items()}

    async def fullest(self, stream: Stream) -> str:
        removed = await self.removed(stream)
        return min(removed, key=removed.__getitem__)

    async def make_leftovers(self, stream: Stream) -> None:
        async def differs() -> bool:
            await self.application.pass_readers(stream)
            await asyncio.sleep(2)
            removed = (await self.removed(stream)).values()
            return max(removed) - min(removed) >= LEFTOVERS

        await until(f"a replica of {stream.name} keeps leftovers", differs)

    async def let_lead(self, server: str, kind: str, *names: str) -> None:
        async def leads() -> bool:
            info = await self.application.insist(".".join((kind.upper(), "INFO", *names)))
            if info["cluster"].get("leader") == server:
                return True
            # Under load, the CLI can wait forever although the leader has changed.
            command = f"timeout 20 nats {kind} cluster step-down {' '.join(names)} --preferred {server}"
            await self.servers.attempt(command, "app")
            return False

        await until(f"{server} leads {' > '.join(names)}", leads)

    async def move_consumers_to_fullest(self, stream: Stream) -> None:
        fullest = await self.fullest(stream)
        for name in stream.consumer_configs:
            await self.let_lead(fullest, "consumer", stream.name, name)

    async def copy_fullest(self, stream: Stream) -> None:
        await self.copy_from(await self.fullest(stream), stream)

    async def copy_from(self, server: str, stream: Stream) -> None:
        await self.let_lead(server, "stream", stream.name)
        await self.raise_consumers(stream.name)
        await self.edit_one(stream.name, "--replicas 1")
        await self.application.writes_again()
        await self.edit_one(stream.name, "--replicas 3")
        await self.raise_consumers(stream.name)

    async def purge_leftovers(self, stream: Stream) -> None:
        last = (await self.application.insist(f"STREAM.INFO.{stream.name}"))["state"]["last_seq"]

        async def have_passed() -> bool:
            return all(
                it["ack_floor"]["stream_seq"] >= last or it["num_pending"] + it["num_ack_pending"] == 0
                for it in await self.consumers(stream.name)
            )

        self.application.withholds_acks = False
        await self.application.writes_again()
        await self.application.read_backlog_once(stream)
        await until(f"the consumers of {stream.name} have passed {last}", have_passed)
        await self.servers.run(f"nats stream purge {stream.name} --seq {last + 1} --force", "app")

    async def expect_equal_replicas(self) -> None:
        async def are_equal() -> bool:
            await self.await_catch_up()
            return not await self.named("differing")

        await until("the gate names no stream whose replicas differ", are_equal)

    async def edit(self, streams: list[Stream], change: str) -> None:
        for stream in streams:
            await self.edit_one(stream.name, change)

    async def switch_to_limits(self, stream: Stream) -> None:
        async def has_switched() -> bool:
            # Without a quorum, the edit takes effect but gets no reply.
            await self.servers.attempt(f"nats stream edit {stream.name} --force --retention limits", "app")
            return "Retention: Limits" in (await self.servers.attempt(f"nats stream info {stream.name}", "app"))[1]

        await until(f"{stream.name} has limits retention", has_switched)

    async def edit_one(self, name: str, change: str) -> None:
        command = f"kv edit {name[3:]}" if name.startswith("KV_") else f"stream edit {name} --force"
        if (await self.application.insist(f"STREAM.INFO.{name}"))["config"].get("no_ack"):
            command += " --no-ack"
        await self.servers.insist(f"nats {command} {change}")

    async def consumers(self, stream: str) -> list[dict[str, Any]]:
        names = (await self.application.insist(f"CONSUMER.NAMES.{stream}"))["consumers"]
        return [await self.application.insist(f"CONSUMER.INFO.{stream}.{name}") for name in names]

    async def scale_consumer(self, stream: str, name: str, replicas: int, dead: tuple[str, ...] = ()) -> None:
        async def is_current() -> bool:
            cluster = (await self.application.insist(f"CONSUMER.INFO.{stream}.{name}")).get("cluster", {})
            followers = [it["current"] or it["name"] in dead for it in cluster.get("replicas", [])]
            return "leader" in cluster and followers == [True] * (replicas - 1)

        await self.servers.insist(f"nats consumer edit {stream} {name} --replicas {replicas} --force")
        await until(f"{stream} > {name} has {replicas} current replicas", is_current)

    async def raise_consumers(self, stream: str, replicas: int = 3) -> None:
        for consumer in await self.consumers(stream):
            if 0 < consumer["config"]["num_replicas"] < replicas:
                await self.scale_consumer(stream, consumer["name"], replicas)

    async def raise_surviving_consumers(self, *dead: str) -> None:
        """Before 2.15, removing a peer regroups every durable consumer, and an empty replica can become its leader."""

        async def has_leader(subject: str) -> bool:
            return "leader" in (await self.application.ask(subject)).get("cluster", {})

        async def protect(stream: Stream, name: str) -> None:
            if await has_leader(f"STREAM.INFO.{stream.name}") and await has_leader(f"CONSUMER.INFO.{stream.name}.{name}"):
                await self.scale_consumer(stream.name, name, stream.replicas, dead)

        version = self.application.client.connected_server_version
        if (version.major, version.minor) < (2, 15):
            for stream in self.streams():
                names = [name for name, config in stream.consumer_configs.items() if config["num_replicas"] == 1]
                await asyncio.gather(*(protect(stream, name) for name in names))

    async def restore_consumers(self) -> None:
        for stream in self.streams():
            for consumer in await self.consumers(stream.name):
                replicas = stream.consumer_configs[consumer["name"]]["num_replicas"]
                if consumer["config"]["num_replicas"] != replicas:
                    await self.scale_consumer(stream.name, consumer["name"], replicas)

    @contextlib.asynccontextmanager
    async def protecting_consumers(self) -> AsyncIterator[None]:
        for stream in self.streams():
            if stream.replicas > 1:
                await self.raise_consumers(stream.name)
        yield
        await self.restore_consumers()

    async def lower_to_three(self, holders: int) -> None:
        for stream in self.streams():
            await self.raise_consumers(stream.name, holders)
            await self.edit_one(stream.name, "--replicas 3")
            for config in (stream.config, *stream.consumer_configs.values()):
                config["num_replicas"] = min(config["num_replicas"], 3)
        await self.application.writes_again()
        if " voters for " in (await self.servers.attempt("metawatch ok-to-stop --any --wait 20s"))[1]:
            await self.scale_down_and_up()
            for stream in self.streams():
                await self.raise_consumers(stream.name)

    async def scale_down_and_up(self) -> None:
        await self.edit(self.streams(), "--replicas 1")
        await self.application.writes_again()
        await self.edit(self.streams(), "--replicas 3")

    async def remove_s3(self) -> None:
        await self.gate("s3 --strict")
        await self.servers.stop("s3")
        await self.servers.insist("nats server cluster peer-remove s3 --force", "admin")
        self.servers.reload_routes(tuple(name for name in self.servers.routes if name != "s3"))

    async def move_off_s3(self, name: str) -> None:
        async def has_another_leader() -> bool:
            leader = (await self.application.insist(f"STREAM.INFO.{name}"))["cluster"].get("leader")
            if leader == "s3":
                await self.servers.attempt(f"nats stream cluster step-down {name}", "app")
            return leader not in (None, "s3")

        async def has_caught_up() -> bool:
            return sum(state["last_seq"] >= last_seq for state in (await self.replica_states(name)).values()) == 3

        await self.edit_one(name, "--replicas 3")
        await self.raise_consumers(name)
        await self.gate("s3 --keep-messages=false")
        if f"APP/{name}" in self.unprotected():
            # The gate has ignored this stream, and each step-down would interrupt its catch-up.
            last_seq = (await self.application.insist(f"STREAM.INFO.{name}"))["state"]["last_seq"]
            await until(f"the new replicas of {name} have caught up", has_caught_up)
        await until(f"another server leads {name}", has_another_leader)
        await self.edit_one(name, "--replicas 1")

    async def expect_archives(self) -> None:
        for name in ARCHIVES:
            command = f"nats stream info {name} --json"
            await self.servers.insist(command)
            if json.loads(await self.servers.run(command, "app"))["state"]["messages"] != ARCHIVED:
                raise Failed(f"{name} has lost messages")

    @contextlib.asynccontextmanager
    async def protecting_interest_streams(self, keeps_stores: bool = False) -> AsyncIterator[None]:
        """Within another procedure, the streams stay protected until that one ends, as `verify` says."""
        if self.is_protecting:
            yield
            return
        for stream in self.streams("PAUSED"):
            stream.is_paused = True
        for stream in self.streams("SWITCHED"):
            await self.switch_to_limits(stream)
        # Until the next snapshot of the meta group, a server that replays its log creates them with interest retention.
        await asyncio.sleep(0 if keeps_stores else SNAPSHOT_WAIT)
        self.is_protecting = True
        yield
        self.is_protecting = False
        await self.edit(self.streams("SWITCHED"), "--retention interest")
        for stream in self.streams("PAUSED"):
            stream.is_paused = False

    async def add_server(self) -> None:
        await self.servers.start("s4")
        await self.gate("s4")
        self.servers.reload_routes((*ALL, "s4"))

    async def crash_two(self) -> list[str]:
        """Kills two servers that hold the same interest stream, so that an R3 stream loses its quorum."""
        stream = self.streams("SWITCHED")[0]
        cluster = (await self.application.insist(f"STREAM.INFO.{stream.name}"))["cluster"]
        dead = [cluster["leader"], cluster["replicas"][0]["name"]]
        await self.crash(*dead)
        await asyncio.sleep(25)
        return dead

    async def crash(self, *dead: str) -> None:
        # No procedure can save a message that had reached only these servers.
        for stream in self.streams():
            stream.is_paused = True
        await asyncio.sleep(3)
        await asyncio.gather(*(self.servers.stop(name, signal.SIGKILL) for name in dead))
        for stream in self.streams():
            stream.is_paused = False

    async def lose_stores(self, *names: str) -> None:
        await self.crash(*names)
        for name in names:
            shutil.rmtree(self.servers.store(name))

    async def create_recent_streams(self) -> None:
        async def accepts_message(name: str) -> bool:
            with contextlib.suppress(nats.errors.Error):
                return "error" not in json.loads((await self.application.client.request(name, b"message", 2)).data)
            return False

        for name in RECENT:
            await self.application.insist(f"STREAM.CREATE.{name}", {"name": name, "num_replicas": 3})
            await until(f"{name} accepts a message", partial(accepts_message, name))

    async def messages_on_leader(self, name: str) -> int:
        """Waits for a leader, because without one, any replica answers with its own count."""
        info: dict[str, Any] = {}

        async def has_leader() -> bool:
            info.update(await self.application.insist(f"STREAM.INFO.{name}"))
            return bool(info["cluster"].get("leader"))

        await until(f"{name} has a leader", has_leader)
        return int(info["state"]["messages"])

    async def delete_emptied_recent_streams(self) -> list[str]:
        """Returns their names. `ok-to-stop` would rightly refuse while s1 has a message that their leaders lack."""
        await self.application.writes_again()
        emptied = [it for it in RECENT if not await self.messages_on_leader(it)]
        self.notes.append(f"{len(emptied)} of {len(RECENT)} recent streams were emptied")
        for name in emptied:
            await self.application.ask(f"STREAM.DELETE.{name}")
        return emptied

    async def entries_since_snapshot(self) -> int:
        ask = """nats request '$SYS.REQ.SERVER.PING.JSZ' '{"server_name":"s1"}' --raw"""
        return int(json.loads(await self.servers.run(ask))["data"]["meta_cluster"]["snapshot"]["pending_entries"])

    async def save_surviving_store(self) -> None:
        # `cp` fails if the running server removes a file meanwhile.
        await self.servers.insist("rm -rf saved && cp -a s1/jetstream saved")

    async def refill_from_survivor(self, unprotected: tuple[str, ...] = ()) -> None:
        # The second wait is for a survivor that has restarted, which takes no snapshot until it has a route.
        for name in ("s2", "s3"):
            await asyncio.sleep(SNAPSHOT_WAIT)
            await self.servers.start(name)
        if emptied := [it for it in await self.delete_emptied_recent_streams() if it not in unprotected]:
            raise Failed(f"emptied despite the wait for a meta snapshot: {emptied}")
        await self.repair_interest_streams()

    async def repair_interest_streams(self) -> None:
        """Copies them from s1 again, because they could not be protected without a quorum."""
        await self.application.writes_again()
        async with self.protecting_interest_streams():
            for stream in self.streams("SWITCHED"):
                await self.copy_from("s1", stream)
            await self.await_catch_up()

    async def await_new_replicas(self) -> None:
        async def none_is_behind() -> bool:
            lines = (await self.servers.run("metawatch impact")).splitlines()
            return not any("is behind" in line and "no leader" not in line for line in lines)

        await asyncio.sleep(60)
        await until("no replica of a stream with a leader is behind", none_is_behind)

    async def account_directory(self, stream: Stream) -> str:
        table = await self.servers.run(f"nats server stream-check --stream {stream.name} --csv")
        return next(csv.DictReader(line for line in table.splitlines() if "," in line))["Account ID"]

    async def stop_all(self) -> None:
        await asyncio.gather(*(self.servers.stop(name, signal.SIGTERM) for name in ALL))

    async def start_all(self) -> None:
        for name in ALL:
            await self.servers.start(name)


async def run_restart_script(operator: Operator, ignored: list[str]) -> None:
    script = Path(__file__).resolve().parents[2] / "examples/deploy/rolling-restart.sh"
    variables = f"WAIT={TIMEOUT} IGNORE='{' '.join(ignored)}'"
    supervisors = [asyncio.create_task(operator.servers.supervise(name)) for name in ALL]
    try:
        await operator.servers.run(f"""{variables} {script} 'kill -USR2 "$(cat "$1.pid")"' s1 s2 s3""")
    finally:
        for supervisor in supervisors:
            supervisor.cancel()


async def rolling_restart(operator: Operator) -> None:
    async with operator.protecting_interest_streams(keeps_stores=True), operator.protecting_consumers():
        await run_restart_script(operator, operator.unprotected())


async def start_after_a_crash(operator: Operator) -> None:
    await operator.servers.stop("s3", signal.SIGKILL)
    await operator.application.writes_again()
    await operator.servers.start("s3")
    # It starts with the retention that it knew, so its replicas in memory can only be rebuilt afterwards.
    async with operator.protecting_interest_streams(keeps_stores=True), operator.protecting_consumers():
        await operator.gate("s3")
        await operator.servers.stop("s3")
        await operator.servers.start("s3")
        await operator.await_catch_up()


async def start_with_two_empty_stores(operator: Operator) -> None:
    """Two of five servers crash, and start with empty stores and resolver directories."""
    dead = await operator.crash_two()
    async with operator.protecting_interest_streams():
        for name in dead:
            shutil.rmtree(operator.servers.store(name))
            await operator.servers.start(name)
        await operator.await_catch_up()


async def recover_from_one_store(operator: Operator) -> None:
    """Two of three servers lose their stores just after more streams were created."""
    await operator.create_recent_streams()
    await operator.lose_stores("s2", "s3")
    await operator.save_surviving_store()
    await operator.refill_from_survivor()


async def recover_before_a_snapshot(operator: Operator) -> None:
    """Skips the waits. That may empty the recent streams, but must not harm the application's older ones."""

    async def has_snapshot() -> bool:
        return await operator.entries_since_snapshot() == 0

    await until("s1 takes a meta snapshot", has_snapshot)
    await operator.create_recent_streams()
    await operator.lose_stores("s2", "s3")
    if await has_snapshot():
        raise Failed("the recent streams are already in a meta snapshot")
    for name in ("s2", "s3"):
        await operator.servers.start(name)
    await operator.delete_emptied_recent_streams()
    await operator.repair_interest_streams()


async def recover_from_an_empty_group(operator: Operator) -> None:
    """Recovers from META_105 with nothing but a copy of one store, which was taken while its server ran."""
    servers = operator.servers

    async def is_reported() -> bool:
        return "META_105" in (servers.folder / "watcher.log").read_text()

    await operator.create_recent_streams()
    await operator.lose_stores("s2", "s3")
    await operator.save_surviving_store()
    await operator.lose_stores("s1")
    # An empty server takes the number of its routes for the size of the group, so these two elect a leader.
    servers.routes = ("s2", "s3")
    for name in servers.routes:
        await servers.start(name)
    await operator.application.insist("INFO")
    await until("the watcher raises META_105", is_reported)
    await operator.lose_stores("s2", "s3")
    servers.routes = ALL
    shutil.copytree(servers.folder / "saved", servers.store("s1") / "jetstream")
    await servers.start("s1")
    # Without a leader, the restarted s1 cannot know that the last entry of its meta log was committed. Its snapshot
    # therefore lacks the stream that was created last, which is the limit that the manual states.
    await operator.refill_from_survivor(unprotected=RECENT[-1:])


def rebuild_command(start: str, account: str, stream: str) -> str:
    """Returns a command of the `rebuild` procedure, filled in as an operator would."""
    command = re.findall(f"{start} [^&\n]*", text_of("rebuild"))[0]
    values = {"STORE_DIR": "s3", "BACKUP_DIR": ".", "ACCOUNT": account, "NAME": stream}
    return re.sub("|".join(values), lambda found: values[found[0]], command)


async def rebuild_a_replica(operator: Operator) -> None:
    """The replicas are healthy, so this shows what the procedure itself costs."""
    servers, application = operator.servers, operator.application
    # Without quotes, the shell would take this name for an empty variable.
    mqtt = "$MQTT_msgs"
    await application.insist(f"STREAM.CREATE.{mqtt}", {"name": mqtt, "subjects": ["mqtt"], "num_replicas": 3})
    await application.client.request("mqtt", b"kept", 10)
    async with operator.protecting_interest_streams(), operator.protecting_consumers():
        account = await operator.account_directory(operator.streams()[0])
        for start in ("nats server stream-check", "du -sh"):
            if mqtt not in await servers.run(rebuild_command(start, account, mqtt)):
                raise Failed(f"{start} does not show {mqtt}")
        await operator.gate("s3")
        await servers.stop("s3")
        for name in (mqtt, *(stream.name for stream in operator.streams() if stream.storage == "file")):
            await servers.run(rebuild_command("mv", account, name))
        await servers.start("s3")
        await operator.await_catch_up()


async def drop_stale_voters(operator: Operator) -> None:
    """The streams have no stale voters, so this shows what the procedure itself costs."""
    async with operator.protecting_interest_streams():
        await operator.expect_equal_replicas()
        async with operator.protecting_consumers():
            await operator.scale_down_and_up()
        await operator.await_catch_up()


async def shrink(operator: Operator) -> None:
    async with operator.protecting_interest_streams():
        await operator.expect_equal_replicas()
        await operator.lower_to_three(holders=5)
        await operator.remove_s3()
        await operator.gate("--any --strict")
        await operator.restore_consumers()


async def lower_after_a_removal(operator: Operator) -> None:
    async with operator.protecting_interest_streams(), operator.protecting_consumers():
        await operator.remove_s3()
        await operator.application.writes_again()
        await operator.lower_to_three(holders=4)
        await operator.gate("--any --strict")


async def begin_with_leftovers(operator: Operator) -> list[Stream]:
    streams = operator.streams("SWITCHED")
    await asyncio.gather(*map(operator.make_leftovers, streams))
    await operator.add_server()
    differing = await operator.named("differing")
    if any(stream not in differing for stream in streams):
        raise Failed("the gate does not name the streams with leftovers")
    await asyncio.gather(*map(operator.move_consumers_to_fullest, streams + operator.streams("QUEUE")))
    # Beside a backlog, the counts cannot show that nobody needs the leftovers. A gap would block despite the option.
    accepted = " ".join(f"--accept-difference APP/{stream.name}" for stream in streams)
    await operator.gate(f"--any --keep-messages=false {accepted}")
    return streams


async def purge_before_the_switch(operator: Operator) -> None:
    for stream in await begin_with_leftovers(operator):
        await operator.purge_leftovers(stream)
    await operator.expect_equal_replicas()
    async with operator.protecting_interest_streams(), operator.protecting_consumers():
        # Each server switches at its own time, so one may keep a message that was acknowledged just then.
        for stream in await operator.named("blocking"):
            await operator.purge_leftovers(stream)
        await operator.expect_equal_replicas()
        await operator.remove_s3()
        await operator.await_catch_up()


async def retire_with_leftovers(operator: Operator, repair: Callable[[Operator, Stream], Awaitable[None]]) -> None:
    streams = await begin_with_leftovers(operator)
    async with operator.protecting_interest_streams(), operator.protecting_consumers():
        if not await operator.named("blocking"):
            raise Failed("under limits retention, the leftovers do not look like a hole")
        for stream in streams:
            await repair(operator, stream)
        await operator.expect_equal_replicas()
        await operator.remove_s3()
        await operator.await_catch_up()


async def remove_a_dead_peer(operator: Operator) -> None:
    """R1 consumers on the other servers must keep their positions. On 2.12.8, some lose them unless scaled up."""
    await operator.add_server()
    async with operator.application.expecting_positions(operator.streams("LIMITS")[0], except_on="s3"):
        await operator.servers.stop("s3", signal.SIGKILL)
        await operator.application.writes_again()
        async with operator.protecting_interest_streams():
            await operator.raise_surviving_consumers("s3")
            await operator.servers.insist("nats server cluster peer-remove s3 --force", "admin")
            await operator.await_catch_up()
        await operator.restore_consumers()


async def remove_two_dead_peers(operator: Operator) -> None:
    """Two of five servers crash, and are removed one after the other."""
    first, second = await operator.crash_two()
    async with operator.protecting_interest_streams():
        await operator.raise_surviving_consumers(first, second)
        await operator.servers.insist(f"nats server cluster peer-remove {first} --force", "admin")
        await operator.await_new_replicas()
        if (await operator.servers.attempt("metawatch ok-to-stop --any"))[0]:
            raise Failed("ok-to-stop allows a stop with three of four peers online")
        await operator.servers.insist(f"nats server cluster peer-remove {second} --force", "admin")
        await operator.application.writes_again()
        if operator.streams(replicas=5):
            await operator.lower_to_three(holders=3)
        await operator.await_catch_up()
        await operator.restore_consumers()


async def retire(operator: Operator) -> None:
    await operator.application.fill_archives()
    await operator.add_server()
    async with operator.protecting_interest_streams(), operator.protecting_consumers():
        await operator.expect_equal_replicas()
        for name in (*ARCHIVES, *(stream.name for stream in operator.streams(replicas=1))):
            await operator.move_off_s3(name)
        await operator.remove_s3()
        await operator.await_catch_up()
    await operator.expect_archives()


async def evacuate(operator: Operator) -> None:
    async def is_empty() -> bool:
        ask = """nats request '$SYS.REQ.SERVER.PING.JSZ' '{"server_name":"s3"}' --raw"""
        return '"streams":0,' in (await operator.servers.attempt(ask))[1]

    await operator.application.fill_archives()
    await operator.add_server()
    async with operator.protecting_interest_streams():
        await operator.expect_equal_replicas()
        await operator.servers.run("nats server cluster evacuate s3 --force")
        await until("s3 holds no stream", is_empty)
        await operator.remove_s3()
        await operator.await_catch_up()
    await operator.expect_archives()


async def rescue(operator: Operator) -> None:
    """One server is left of three. Its quorum is lowered, and two new servers are added."""
    for name in ("s2", "s3"):
        await operator.servers.stop(name, signal.SIGKILL)
    await asyncio.sleep(25)
    # `nats server cluster rescue` sends this, but needs a terminal.
    await operator.servers.run("""nats request '$JS.API.META.RESCUE' '{"quorum_needed":1}'""")
    for name in ("s2", "s3"):
        await operator.servers.insist(f"nats server cluster peer-remove {name} --force", "admin")
    await operator.application.writes_again()
    async with operator.protecting_interest_streams():
        # Just after the removal, a consumer that will stay down can still answer.
        await asyncio.sleep(30)
        for stream in operator.streams():
            for name, config in stream.consumer_configs.items():
                subject = f"CONSUMER.INFO.{stream.name}.{name}"
                if config["num_replicas"] == 1 and not await operator.application.ask(subject):
                    await operator.servers.run(f"nats consumer rm {stream.name} {name} --force", "app")
                    request = {"stream_name": stream.name, "config": config}
                    await operator.application.insist(f"CONSUMER.DURABLE.CREATE.{stream.name}.{name}", request)
        await asyncio.sleep(15)
        impact = json.loads(await operator.servers.run("metawatch impact --format json 2>/dev/null"))
        if impact["unavailable"]:
            raise Failed(f"working streams are reported as unavailable: {impact['unavailable']}")
        operator.servers.reload_routes(("s1", "s4", "s5"))
        for name in ("s4", "s5"):
            await operator.servers.start(name)
        await operator.await_catch_up()


async def recreate_consumers(operator: Operator) -> None:
    """A power cut leaves consumers ahead of their R1 streams, which must keep whatever has survived."""
    servers, application = operator.servers, operator.application
    folders = [servers.store("s3") / "jetstream/APP/streams" / it.name / "msgs" for it in operator.streams()]
    sizes = {file: file.stat().st_size for folder in folders for file in folder.glob("*.blk")}
    await asyncio.sleep(20)
    await servers.stop("s3", signal.SIGKILL)
    # As in a power cut, the streams lose their last writes, and the consumers keep their positions.
    for file, size in sizes.items():
        os.truncate(file, size)
    application.forget()
    await servers.start("s3")
    await application.writes_again()
    await operator.edit(operator.streams("SWITCHED"), "--retention limits")
    for name, worker in ((stream.name, worker) for stream in application.streams for worker in stream.workers):
        await servers.run(f"nats consumer info {name} {worker} --json | jq -e .config > consumer.json", "app")
        await servers.run(f"nats consumer rm {name} {worker} --force", "app")
        await servers.run(f"nats consumer add {name} --config consumer.json", "app")
    await operator.edit(operator.streams("SWITCHED"), "--retention interest")


async def rename_all_at_once(operator: Operator) -> None:
    """The servers delete their streams under their new names, so the streams must be created again."""
    await operator.stop_all()
    for name in ALL:
        await operator.servers.start(name, f"new-{name}")

    async def have_deleted_their_streams() -> bool:
        return not any(operator.servers.folder.glob("s?/jetstream/APP/streams/*/msgs/*.blk"))

    await until("the renamed servers delete their streams", have_deleted_their_streams)
    await give_the_names_back(operator)


async def rename_one_by_one(operator: Operator) -> None:
    """While the group has a quorum, it admits the new names as further peers."""
    for name in ALL:
        await operator.servers.stop(name, signal.SIGTERM)
        await operator.servers.start(name, f"new-{name}")
        await asyncio.sleep(20)
    if not await give_the_names_back(operator):
        raise Failed("no new name was left as a dead peer")


async def give_the_names_back(operator: Operator) -> list[str]:
    """Returns the IDs of the peers that had to be removed."""
    view = ""

    async def has_leader() -> bool:
        nonlocal view
        _, view = await operator.servers.attempt("metawatch view | cat")
        return bool(re.search(r"\d online, (.* responding, )?quorum ", view)) and "META_006" not in view

    await operator.stop_all()
    for name in ALL:
        await operator.servers.run(f"cp -a {name} {name}-saved && diff -rq {name} {name}-saved")
    await operator.start_all()
    # The first leader can count a new name that was never committed, and then steps down after 10 seconds.
    await operator.application.insist("INFO")
    await asyncio.sleep(10)
    await until("the meta group has a leader", has_leader)
    dead: list[str] = re.findall(r" (\w{8})  +\S+  +offline, ", view)
    for peer in dead:
        await operator.servers.insist(f"nats server cluster peer-remove {peer} --force", "admin")
    for stream in operator.streams():
        stream.is_paused = True
        # A stream without a leader may be deleted without a reply.
        await operator.application.ask(f"STREAM.DELETE.{stream.name}")
        await operator.application.create(stream)
    operator.application.forget()
    for stream in operator.streams():
        stream.is_paused = False
    await operator.await_catch_up()
    return dead


async def put_the_old_stores_back(operator: Operator) -> None:
    """All servers start with empty stores, and then get their old ones back."""
    stores = [operator.servers.store(name) for name in ALL]
    await operator.stop_all()
    for store in stores:
        store.rename(store.with_suffix(".old"))
    await operator.start_all()
    await operator.application.insist("INFO")
    await operator.stop_all()
    for store in stores:
        shutil.rmtree(store)
        store.with_suffix(".old").rename(store)
    await operator.start_all()


@dataclass
class Recipe:
    steps: Callable[[Operator], Awaitable[None]]
    replicas: tuple[int, ...] = (3,)
    since: tuple[int, int] = (2, 10)
    # A part of the names of the streams that nothing can save after this fault, as the manual says.
    gives_up: str | None = None
    servers: tuple[str, ...] = ALL
    servers_left: int = 3
    # The servers that everybody's `routes` name at first.
    routes: tuple[str, ...] = ALL
    has_operator: bool = False
    domain: str = ""
    # The kind, storage and replica count of each stream, if the recipe doesn't use all combinations.
    streams: tuple[tuple[str, str, int], ...] = ()
    # The servers whose stores are on their own file systems.
    disks: tuple[str, ...] = ()
    # JetStream limits that the servers start with, in place of the usual ones.
    limits: dict[str, str] = field(default_factory=dict)
    # Whether the trial runs in a network namespace of its own, so that it can drop packets. That needs root.
    has_own_network: bool = False


RECIPES = {
    "rolling-restart": Recipe(rolling_restart),
    "crashed": Recipe(start_after_a_crash),
    "two-empty-stores": Recipe(
        start_with_two_empty_stores, since=(2, 12), servers=FIVE, servers_left=5, routes=FIVE, has_operator=True
    ),
    "one-store-left": Recipe(recover_from_one_store, since=(2, 12)),
    "one-store-left-no-wait": Recipe(recover_before_a_snapshot, since=(2, 12)),
    "empty-group": Recipe(recover_from_an_empty_group, since=(2, 12), gives_up="memory"),
    "rebuild-replica": Recipe(rebuild_a_replica),
    "rebuild-operator": Recipe(rebuild_a_replica, has_operator=True),
    "stale-voters": Recipe(drop_stale_voters),
    "dead-peer": Recipe(remove_a_dead_peer),
    "two-dead-peers": Recipe(remove_two_dead_peers, servers=FIVE, routes=FIVE),
    "two-dead-peers-r5": Recipe(remove_two_dead_peers, replicas=(5,), servers=FIVE, routes=FIVE),
    "retire": Recipe(retire, replicas=(1, 3), routes=("s3",)),
    "evacuate": Recipe(evacuate, replicas=(1, 3), routes=("s3",), since=(2, 15)),
    "shrink": Recipe(shrink, replicas=(5,), servers=FIVE, servers_left=4),
    "too-few-servers": Recipe(lower_after_a_removal, replicas=(5,), servers=FIVE, servers_left=4),
    "differing": Recipe(partial(retire_with_leftovers, repair=Operator.copy_fullest), since=(2, 11)),
    "purge-first": Recipe(purge_before_the_switch, since=(2, 11)),
    "purge": Recipe(partial(retire_with_leftovers, repair=Operator.purge_leftovers), since=(2, 11)),
    "rescue": Recipe(rescue, since=(2, 15)),
    "consumer-ahead": Recipe(recreate_consumers, replicas=(1,), gives_up="memory"),
    "renamed": Recipe(rename_all_at_once),
    "renamed-rolling": Recipe(rename_one_by_one),
    "old-stores": Recipe(put_the_old_stores_back, gives_up="memory"),
}
