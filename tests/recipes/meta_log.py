"""The procedure `meta-log`, for servers that have disabled JetStream."""

import asyncio
import contextlib
import json
import re
import signal
from functools import partial
from pathlib import Path

import nats
from busy import BUSY_STREAMS, busy
from disks import Disk
from recipes import AFTER_A_LOSS, ALL, Operator, Recipe
from saved_streams import publish, publish_again
from servers import HOST, Failed, free_port, until
from write_errors import FILE_STREAMS, finish, wait_for_page

SCRIPT = Path(__file__).resolve().parents[2] / "examples/deploy/restore-streams.sh"
# A server deletes its orphans 30 s after it has started.
ORPHAN_WAIT = 45
IDLE_CONSUMERS = tuple(f"idle{number}" for number in range(9))
SKIPPING_STREAMS = tuple(f"SKIPPING{number}" for number in range(8))
R3_FILE_STREAMS = tuple((kind, "file", 3) for kind in ("LIMITS", "JOBS", "KV"))
CHECKSUMS = "find copies -type f -exec sha256sum {} + | sort"


def deletes_log_when_full(operator: Operator) -> bool:
    version = operator.application.client.connected_server_version
    numbers = (version.major, version.minor, version.patch)
    return numbers < (2, 12, 9) or numbers == (2, 14, 0)


async def disabled(operator: Operator) -> set[str]:
    ask = "nats request '$SYS.REQ.SERVER.PING.JSZ' '' --raw --replies 3"
    _, names = await operator.servers.attempt(f"{ask} | jq -r 'select(.data.disabled).server.name'")
    return set(names.split()) & set(ALL)


async def fill_disks(operator: Operator, full: tuple[str, ...]) -> None:
    """A server notices its full disk only when it writes, so each one leads a stream that gets large messages."""
    application, needs_all = operator.application, deletes_log_when_full(operator)

    async def leads(server: str) -> bool:
        if (await application.insist(f"STREAM.INFO.BULK{server}"))["cluster"].get("leader") == server:
            return True
        await application.ask(f"STREAM.LEADER.STEPDOWN.BULK{server}")
        return False

    async def have_failed() -> bool:
        await asyncio.gather(*(asyncio.to_thread(Disk(operator.servers.store(it)).fill) for it in full))
        for server in full:
            with contextlib.suppress(nats.errors.Error):
                await application.client.publish(f"BULK{server}", b"x" * 500_000)
        await asyncio.sleep(1)
        # Since 2.14, a full disk can stop the replicas instead.
        return not needs_all or await disabled(operator) == set(full)

    for server in full:
        await application.insist(f"STREAM.CREATE.BULK{server}", {"name": f"BULK{server}", "num_replicas": 3})
        await until(f"{server} leads a stream", partial(leads, server))
    await asyncio.sleep(20)
    await until("the full disks disable JetStream", have_failed)


async def reload_without_jetstream(operator: Operator, is_lagging: bool = False) -> None:
    async def are_disabled() -> bool:
        return await disabled(operator) == set(ALL)

    await asyncio.sleep(20)
    if is_lagging:
        await lag_behind_skipped_messages(operator)
    for server in ALL:
        operator.servers.disable_jetstream(server)
    await until("the reload disables JetStream", are_disabled)


async def expect_warning(operator: Operator) -> None:
    """Every page about disabled JetStream must lead to the topic, and so must `check`."""
    await wait_for_page(operator)
    await asyncio.sleep(15)
    off = await disabled(operator)
    pages = [it for it in operator.events if it["severity"] == "critical" and it["state"] == "firing"]
    about_disabled = [it for it in pages if "JetStream is disabled" in json.dumps(it["cause"])]
    _, report = await operator.servers.attempt("metawatch check")
    operator.notes.append(f"disabled on {sorted(off)}, paged for {sorted({it['check'] for it in pages})}")
    if off and not about_disabled:
        raise Failed(f"no page says that JetStream is disabled: {[it['summary'] for it in pages]}")
    for advice in [str(it["advice"][0]) for it in about_disabled] + ([report] if off else []):
        if "metawatch explain meta-log" not in advice:
            raise Failed(f"no warning in: {advice}")


async def stop(operator: Operator, servers: tuple[str, ...]) -> None:
    await asyncio.gather(*(operator.servers.stop(server, signal.SIGTERM) for server in servers))


def free_space(operator: Operator) -> None:
    for server in ALL:
        Disk(operator.servers.store(server)).free()


async def stream_names(operator: Operator) -> set[str]:
    return set((await operator.application.ask("STREAM.NAMES")).get("streams") or [])


async def rejoin_the_survivor(operator: Operator, affected: tuple[str, ...]) -> bool:
    """Returns whether the streams are back."""

    async def has_leader() -> bool:
        return bool(await operator.application.ask("STREAM.NAMES"))

    for server in affected:
        await operator.servers.start(server)
        with contextlib.suppress(Failed):
            await until("there is a meta leader", has_leader, 60)
    await asyncio.sleep(60)
    return await stream_names(operator) >= {stream.name for stream in operator.streams()}


async def form_an_empty_group(operator: Operator) -> None:
    for attempt in range(3):
        await stop(operator, tuple(server for server in ALL if server in operator.servers.processes))
        for server in ALL:
            await operator.servers.run(f"mv {server}/jetstream {server}-old{attempt}")
        await operator.start_all()
        await asyncio.sleep(60)
        _, report = await operator.servers.attempt("metawatch check")
        if "3 of 3 peers online" in report and "incomplete" not in report:
            return
        operator.notes.append("the new group left a server out")
    raise Failed("the servers form no complete group")


def script(operator: Operator) -> str:
    return f'PATH="{operator.servers.binary.parent}:$PATH" ROUTE={HOST}:{free_port()} {SCRIPT} APP copies/*'


async def save_a_recreated_stream(operator: Operator) -> str:
    """An application that is still running has created a stream again. Backs it up, and returns its name."""
    servers, application, stream = operator.servers, operator.application, operator.streams("LIMITS", 3)[0]
    await application.insist(f"STREAM.CREATE.{stream.name}", stream.config)
    await publish(application, f"{stream.prefix}.later.{10**6}", b"message")
    stream.acknowledged["later"].add(10**6)
    has_succeeded, output = await servers.attempt(script(operator), "app")
    if has_succeeded or f"EXISTS {stream.name}" not in output or await stream_names(operator) != {stream.name}:
        raise Failed(f"the script has not stopped for an existing stream:\n{output}")
    await servers.run(f"nats backup stream {stream.name} recreated --no-consumers && nats stream rm {stream.name} --force", "app")
    return stream.name


async def run_script(operator: Operator) -> str:
    servers, command = operator.servers, script(operator)
    before = await servers.run(CHECKSUMS)
    for _ in range(3):
        has_succeeded, output = await servers.attempt(command, "app")
        if has_succeeded:
            break
        for name in re.findall(r"(?m)^FAILED ([^:]+)", output):
            operator.notes.append(f"the restore of {name} was repeated after: {re.findall('nats: error: (.*)', output)}")
            await servers.attempt(f"nats stream rm {name} --force", "app")
    output = await servers.run(command, "app")
    if re.search(r"(?m)^restored ", output) or await servers.run(CHECKSUMS) != before:
        raise Failed(f"the script has changed the copies, or has not skipped what it had restored:\n{output}")
    return output


async def add_idle_consumers(operator: Operator) -> None:
    """Adds R1 consumers to an R3 stream. With the deliver policy `new`, only their positions keep their backlog."""
    for name in IDLE_CONSUMERS:
        config = {"durable_name": name, "ack_policy": "explicit", "deliver_policy": "new", "num_replicas": 1}
        request = {"stream_name": "KV_BUSY3", "config": config}
        await operator.application.insist(f"CONSUMER.DURABLE.CREATE.KV_BUSY3.{name}", request)


async def expect_positions(operator: Operator) -> None:
    infos = [await operator.application.insist(f"CONSUMER.INFO.KV_BUSY3.{name}") for name in IDLE_CONSUMERS]
    skipped = [info["name"] for info in infos if not info["num_pending"]]
    operator.notes.append(f"{len(skipped)} of {len(infos)} R1 consumers have skipped their backlog")
    # On 2.10, a consumer that already leads doesn't go back to a restored position (`applyState`), as the manual says.
    if skipped and operator.application.client.connected_server_version.minor != 10:
        raise Failed(f"these consumers have lost their positions: {skipped}")


async def create_missing_consumers(operator: Operator, output: str) -> None:
    for stream, consumer, file in re.findall(r"(?m)^CONSUMER (\S+) (\S+) .* is in (.*)", output):
        await operator.servers.insist(
            f"""jq 'del(.Created, .Name)' {file} > saved.json && nats consumer add {stream} --config saved.json"""
        )
        operator.notes.append(f"{stream} > {consumer} was created again")


async def restore(operator: Operator) -> None:
    await form_an_empty_group(operator)
    recreated = await save_a_recreated_stream(operator)
    output = await run_script(operator)
    if re.search(r"(?m)^OTHER ", output):
        raise Failed(f"the script has taken a replica for another stream:\n{output}")
    await create_missing_consumers(operator, output)
    # A page for deleted orphans blocks this for 10 minutes.
    await operator.await_catch_up(AFTER_A_LOSS)
    await publish_again(operator, recreated, "recreated")
    for stream in re.findall(r"(?m)^INTEREST (\S+)", output):
        await operator.edit_one(stream, "--retention interest")


async def recover(operator: Operator, affected: tuple[str, ...]) -> None:
    await stop(operator, affected)
    for stream in operator.streams():
        stream.is_paused = True
    for server in ALL:
        await operator.servers.insist(
            f"rm -rf copies/{server} && mkdir -p copies/{server} && cp -a {server}/jetstream copies/{server} &&"
            f" diff -rq -x _js_ -x obs {server}/jetstream copies/{server}/jetstream"
        )
    free_space(operator)
    if affected != ALL and await rejoin_the_survivor(operator, affected):
        operator.notes.append("the survivor's meta log brought the streams back")
        await finish(operator)
    else:
        await restore(operator)
    for stream in operator.streams():
        stream.is_paused, stream.refused = False, 0


async def restart(operator: Operator, affected: tuple[str, ...]) -> None:
    free_space(operator)
    await stop(operator, affected)
    for server in affected:
        await operator.servers.start(server)
    await asyncio.sleep(ORPHAN_WAIT)
    for stream in operator.streams():
        stream.refused = 0


async def fail_and_recover(operator: Operator, full: tuple[str, ...] = ()) -> None:
    """Fills these disks, or else disables JetStream by a reload."""
    async with busy(operator) as traffic:
        await add_idle_consumers(operator)
        await skip_a_last_message(operator)
        await (fill_disks(operator, full) if full else reload_without_jetstream(operator, is_lagging=True))
        await expect_warning(operator)
        await traffic.pause()
        if not full or deletes_log_when_full(operator):
            await recover(operator, full or ALL)
        else:
            await restart(operator, full)
            await finish(operator)
        await expect_positions(operator)


async def create_filtered_interest_stream(operator: Operator, name: str) -> None:
    """Its servers skip the sequence of any message that isn't on `NAME.wanted`."""
    config = {"name": name, "subjects": [f"{name}.*"], "retention": "interest", "num_replicas": 3}
    consumer = {"durable_name": "some", "ack_policy": "explicit", "filter_subject": f"{name}.wanted"}
    await operator.application.insist(f"STREAM.CREATE.{name}", config)
    await operator.application.insist(f"CONSUMER.DURABLE.CREATE.{name}.some", {"stream_name": name, "config": consumer})


async def skip_a_last_message(operator: Operator) -> None:
    """Each server dates a skipped sequence itself, so these equal replicas end at different times."""
    await create_filtered_interest_stream(operator, "SKIPPED")
    await asyncio.sleep(2)
    for subject in ("wanted", "unwanted"):
        await publish(operator.application, f"SKIPPED.{subject}", b"message")


async def lag_behind_skipped_messages(operator: Operator) -> None:
    """Leaves s3 with a backlog of skipped sequences, which it dates after their leaders' last messages.

    Each interest stream gets a burst in which few messages have a consumer, while s3 is paused as by a CPU limit.
    """
    s3 = operator.servers.processes["s3"]
    for name in SKIPPING_STREAMS:
        await create_filtered_interest_stream(operator, name)
        await operator.let_lead("s1", "stream", name)
    client = await nats.connect(operator.servers.urls[0], user="app", password="app")
    s3.send_signal(signal.SIGSTOP)
    for number in range(8000):
        for name in SKIPPING_STREAMS:
            await client.publish(f"{name}.{'unwanted' if number % 20 else 'wanted'}", b"message")
    await asyncio.gather(*(client.request(f"{name}.wanted", b"message", 30) for name in SKIPPING_STREAMS))
    await client.close()
    s3.send_signal(signal.SIGCONT)


async def take_a_backup(operator: Operator, stream: str, outdated_by: int) -> None:
    async def last_sequence() -> int:
        return int((await operator.application.insist(f"STREAM.INFO.{stream}"))["state"]["last_seq"])

    async def is_outdated() -> bool:
        return await last_sequence() > saved + outdated_by

    await operator.servers.run(f"nats backup stream {stream} backup --no-consumers", "app")
    saved = await last_sequence()
    await until("the stream has outgrown its backup", is_outdated)


async def recover_after_two_restarts(operator: Operator, has_backup: bool = False) -> None:
    """s1 and s2 restart and delete their streams, and get one back empty or from a backup. Only s3 has the old ones."""
    servers, application, stream = operator.servers, operator.application, operator.streams("LIMITS", 3)[0]
    new_messages = range(10**6, 10**6 + 10)
    if has_backup:
        await take_a_backup(operator, stream.name, outdated_by=len(new_messages))
    await application.insist("STREAM.CREATE.ALL", {"name": "ALL", "num_replicas": 3, "sources": [{"name": stream.name}]})
    # On 2.12, a restart changes the creation time of every replica on that server.
    await servers.stop("s3")
    await servers.start("s3")
    await application.writes_again()
    for each in operator.streams():
        each.is_paused = True
    await reload_without_jetstream(operator)
    await expect_warning(operator)
    await restart(operator, ("s1", "s2"))
    _, answer = await servers.attempt("metawatch ok-to-stop s3")
    if "NOT OK" not in answer or "explain rejoin" not in answer:
        raise Failed(f"no warning for the last copy:\n{answer}")
    if has_backup:
        await servers.insist("nats backup restore stream backup --replicas 2")
    else:
        await application.insist(f"STREAM.CREATE.{stream.name}", stream.config | {"num_replicas": 2})
    await operator.messages_on_leader(stream.name)
    for number in new_messages:
        await publish(application, f"{stream.prefix}.later.{number}", b"message")
        stream.acknowledged["later"].add(number)
    await stop(operator, ALL)
    await servers.run("for it in s1 s2 s3; do mkdir -p copies/$it && cp -a $it/jetstream copies/$it; done")
    await form_an_empty_group(operator)
    output = await run_script(operator)
    operator.notes += re.findall(r"(?m)^(?:OTHER|SOURCES) .*", output)
    others = dict(re.findall(r"(?m)^OTHER ([^:]+): (\S+)", output))
    if list(others) != [stream.name] or re.findall(r"(?m)^SOURCES (\S+)", output) != ["ALL"]:
        raise Failed(f"the script has not named exactly one other stream and one with sources:\n{output}")
    await create_missing_consumers(operator, output)
    # An R1 consumer on s1 or s2 is in no copy.
    for each in operator.streams():
        if "single" in each.consumer_configs and not await application.ask(f"CONSUMER.INFO.{each.name}.single"):
            request = {"stream_name": each.name, "config": each.consumer_configs["single"]}
            await application.insist(f"CONSUMER.DURABLE.CREATE.{each.name}.single", request)
    await publish_again(operator, stream.name, others[stream.name])
    await operator.await_catch_up(AFTER_A_LOSS)
    for each in operator.streams():
        each.is_paused = False


async def ignore_the_warning(operator: Operator) -> None:
    """The control: a plain restart must lose every stream, and META_109 must page and report each one."""
    application, expected = operator.application, {stream.name for stream in operator.streams()}

    async def restart_deletes_all() -> bool:
        await restart(operator, ALL)
        return not await operator.servers.run("find s1 s2 s3 -path '*/APP/streams/*.blk'")

    async def is_reported() -> bool:
        _, impact = await operator.servers.attempt("metawatch impact --format json 2>/dev/null")
        lost = {entry["stream"] for entry in json.loads(impact)["lost"]}
        return lost >= expected and any((it["check"], it["severity"]) == ("META_109", "critical") for it in operator.events)

    await (fill_disks(operator, ALL) if deletes_log_when_full(operator) else reload_without_jetstream(operator))
    await expect_warning(operator)
    # A new group on 2.10 can leave a server out, which then keeps its orphans until the next restart.
    await until("the restart deletes every stream", restart_deletes_all)
    await until("META_109 reports every stream", is_reported, 30)
    acknowledged = sum(len(numbers) for it in application.streams for numbers in it.acknowledged.values())
    unread = sum(sum(it.lost().values()) for it in application.streams)
    operator.notes.append(f"the restart deleted every stream: {acknowledged} messages acknowledged, {unread} missing")
    for stream in operator.streams():
        stream.is_paused = True
    # The restart can also form a group of two, which has no room for R3 streams.
    await form_an_empty_group(operator)
    application.forget()
    for stream in operator.streams():
        await application.create(stream)
        stream.is_paused = False


META_LOG_RECIPES = {
    "all-full": Recipe(partial(fail_and_recover, full=ALL), streams=BUSY_STREAMS, disks=ALL),
    "two-full": Recipe(partial(fail_and_recover, full=("s2", "s3")), streams=BUSY_STREAMS, disks=("s2", "s3")),
    "bad-reload": Recipe(fail_and_recover, streams=BUSY_STREAMS),
    "two-restarted": Recipe(recover_after_two_restarts, streams=R3_FILE_STREAMS),
    "backup-restored": Recipe(partial(recover_after_two_restarts, has_backup=True), streams=R3_FILE_STREAMS),
    "just-restart": Recipe(ignore_the_warning, streams=FILE_STREAMS, disks=ALL),
}
