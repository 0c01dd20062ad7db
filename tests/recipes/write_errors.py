"""The procedures `write-error`, `several-disks` and `open-files`, for servers that cannot write."""

import asyncio
import json
import re
import resource
import signal
from functools import partial

from disks import Disk
from manual import block
from recipes import ALL, SNAPSHOT_WAIT, Operator, Recipe
from servers import Failed, until

FILE_STREAMS = tuple((kind, "file", count) for kind in ("LIMITS", "QUEUE", "KV", "SWITCHED") for count in (1, 3))
# No restart keeps an R1 memory stream, and the recipe `crashed` covers interest streams with memory storage.
STREAMS = (*FILE_STREAMS, *((kind, "memory", 3) for kind in ("LIMITS", "QUEUE", "KV")))
ASK = "metawatch ok-to-stop {}"
LIST_MEMORY_STREAMS = """
nats server request jetstream --accounts --streams --config |
  jq -r '.data.account_details[]?.stream_detail[]? |
    select(.config.storage == "memory").name' | sort -u
"""
IGNORE_BLOCKING = r"""
jq -r '.blocking[] | "--ignore=\(.account)/\(.stream)"' answer.json |
  sort -u | xargs -d '\n' """


async def meta_leader(operator: Operator) -> str:
    return (await operator.servers.run("metawatch view --format json 2>/dev/null | jq -r '.groups[0].leader'")).strip()


async def prepare(operator: Operator) -> None:
    """Replicates the memory consumers, and waits until the meta log is idle and only new messages are unsynced."""

    # A broken leader is the harder case.
    async def s3_leads() -> bool:
        await operator.servers.attempt("timeout 20 nats server cluster step-down --host s3 --force")
        return await meta_leader(operator) == "s3"

    for stream in operator.streams():
        if stream.storage == "memory" and "single" in stream.consumer_configs:
            await operator.raise_consumers(stream.name)
            stream.consumer_configs["single"]["num_replicas"] = 3
    await until("s3 is the meta leader", s3_leads)
    await operator.let_lead("s3", "stream", "LIMITS_file_3")
    await asyncio.sleep(SNAPSHOT_WAIT)
    await operator.servers.run("sync --file-system s1 s2 s3")
    await operator.application.writes_again()


async def wait_for_page(operator: Operator) -> None:
    async def is_paged() -> bool:
        alerts = json.loads(await operator.servers.run("nats request metawatch.alerts '' --raw"))["alerts"]
        return any(alert["severity"] == "critical" for alert in alerts)

    await until("a critical alert fires", is_paged)


async def save(operator: Operator, server: str, backup: str) -> None:
    await operator.servers.run(f"mkdir {backup} && touch {backup}/began && cp -a {server}/jetstream {backup}")


async def fail_and_save(operator: Operator, broken: tuple[str, ...], writes_meta_log: bool = False) -> None:
    await prepare(operator)
    for server in broken:
        Disk(operator.servers.store(server)).fail()
    if writes_meta_log:
        await operator.application.ask("CONSUMER.CREATE.LIMITS_file_3", {"stream_name": "LIMITS_file_3", "config": {}})
    await wait_for_page(operator)
    for server in broken:
        await save(operator, server, f"{server}-saved")


async def repair(operator: Operator, server: str, restored: tuple[str, ...] = ("jetstream",)) -> None:
    """Stops the server, repairs its disk, puts these directories back, and starts it."""
    servers, backup = operator.servers, f"{server}-saved"
    await servers.stop(server)
    if await servers.run(f"find {server}/jetstream -newer {backup}/began"):
        raise Failed(f"{server} has written to a read-only disk")
    await servers.run(f"diff -rq {server}/jetstream {backup}/jetstream")
    await asyncio.to_thread(Disk(servers.store(server)).repair)
    for number, path in enumerate(restored):
        await servers.run(f"mv {server}/{path} {backup}/repaired{number} && cp -a {backup}/{path} {server}/{path}")
    await servers.start(server)


async def refusal(operator: Operator) -> list[str]:
    return (await operator.servers.attempt("metawatch ok-to-stop --any"))[1].splitlines()


async def rebuild(operator: Operator, server: str, stream: str, complete: str) -> None:
    async with operator.protecting_interest_streams(), operator.protecting_consumers():
        await operator.let_lead(complete, "stream", stream)
        await operator.gate(server)
        await operator.servers.stop(server)
        await operator.servers.run(f"mv {server}/jetstream/APP/streams/{stream} {server}-{stream}")
        await operator.servers.start(server)
        await wait_for_catch_up(operator)
        # On 2.12.8, the gap can return, and the manual then copies the leader's replica.
        if any(f"/{stream}:" in line and " is missing " in line for line in await refusal(operator)):
            await operator.let_lead(complete, "stream", stream)
            await operator.edit_one(stream, "--replicas 1")
            await asyncio.sleep(10)
            await operator.edit_one(stream, "--replicas 3")
            await operator.raise_consumers(stream)
            operator.notes.append(f"the gap in {stream} returned")
    operator.notes.append(f"{stream} was rebuilt on {server}")


async def reset_corrupt_consumers(operator: Operator, server: str, are_down: bool = False) -> None:
    """Follows the runbook for the consumers whose state files the server couldn't read at its last start."""
    servers = operator.servers
    log = (servers.folder / f"{server}.log").read_text().rpartition("Starting nats-server")[2]
    corrupt = sorted(set(re.findall(r"'APP > (\S+) > (\S+)': error creating store .* corrupt state file", log)))
    ignored = " ".join(f"--ignore APP/{stream}" for stream, _ in corrupt if are_down)
    async with operator.protecting_interest_streams():
        await operator.gate(f"{server} {ignored}")
        await servers.stop(server)
        for stream, consumer in corrupt:
            await servers.run(f"mv {server}/jetstream/APP/streams/{stream}/obs/{consumer} {server}-{stream}-{consumer}")
        await servers.start(server)
        await wait_for_catch_up(operator)
    operator.notes.append(f"{len(corrupt)} corrupt consumers were moved away on {server}")


async def finish(operator: Operator, has_lost_messages: bool = False) -> None:
    """Rebuilds any replica with a gap. On 2.12.8, a replica can skip the message that it failed to store.

    A file that was being written when the disk failed can hold zeros afterwards.
    """

    async def only_the_loss_blocks() -> bool:
        is_allowed, answer = await operator.servers.attempt("metawatch ok-to-stop --any --keep-messages=false")
        return is_allowed or ": a critical alert is open (META_109)\n" in answer

    _, answer = await operator.servers.attempt("metawatch ok-to-stop --any --keep-messages=false --wait 1m --format json 2>/dev/null")
    gaps = {
        (entry["stream"], reason.split()[0])
        for entry in json.loads(answer)["blocking"]
        for reason in entry["because"]
        if " is missing " in reason
    }
    for server in ALL:
        if f"{server} has not created its replica" in answer:
            await reset_corrupt_consumers(operator, server)
    for stream, server in sorted(gaps):
        await rebuild(operator, server, stream, next(other for other in ALL if (stream, other) not in gaps))
    if has_lost_messages:
        await until("`ok-to-stop` refuses for nothing but META_109", only_the_loss_blocks)
    else:
        await operator.await_catch_up()


async def one_read_only_disk(operator: Operator, restores_only_r1: bool = False) -> None:
    """A disk becomes read-only under R1 and R3 streams, and the whole store or only the R1 streams are put back."""
    await fail_and_save(operator, ("s3",))
    await operator.expect_refusal("s3", "explain write-error")
    await operator.servers.run(block("write-error", "failing_disk"))
    r1_streams = tuple(f"jetstream/APP/streams/{stream.name}" for stream in operator.streams(replicas=1))
    await repair(operator, "s3", r1_streams if restores_only_r1 else ("jetstream",))
    await finish(operator)


def corrupt(operator: Operator, server: str, consumers: list[tuple[str, str]]) -> None:
    for stream, name in consumers:
        (operator.servers.store(server) / f"jetstream/APP/streams/{stream}/obs/{name}/o.dat").write_bytes(bytes(26))


async def corrupt_consumer_replicas(operator: Operator) -> None:
    """The repaired replicas lead at the end, so a wrong position would lose messages. 2.12.8 repairs them itself."""
    servers = operator.servers
    consumers = [(stream.name, name) for stream in operator.streams(replicas=3) for name in ("now", "later")]
    await asyncio.sleep(SNAPSHOT_WAIT)
    await operator.gate("s3")
    await servers.stop("s3")
    corrupt(operator, "s3", consumers)
    await servers.start("s3")
    await operator.expect_refusal("s1", "s3 has not created its replica")
    await finish(operator)
    for stream, name in consumers:
        await operator.let_lead("s3", "consumer", stream, name)


async def corrupt_most_consumer_replicas(operator: Operator, broken: tuple[str, ...]) -> None:
    """The consumers are down. Nobody reads `later` until the end, which stands for stopping their readers."""
    servers, application = operator.servers, operator.application
    consumers = [(stream.name, "later") for stream in operator.streams(replicas=3)]
    # Without an intact replica, nothing can save what an interest stream accepts before the operator is paged.
    doomed = operator.streams("SWITCHED") if broken == ALL else []
    await asyncio.sleep(SNAPSHOT_WAIT)
    for stream in doomed:
        stream.is_paused = True
    await asyncio.gather(*(servers.stop(server, signal.SIGTERM) for server in broken))
    for server in broken:
        corrupt(operator, server, consumers)
        await servers.start(server)

    async def is_paged() -> bool:
        return any((it["check"], it["severity"]) == ("META_107", "critical") for it in operator.events)

    await until("META_107 pages", is_paged)
    async with operator.protecting_interest_streams(keeps_stores=True):
        for stream in doomed:
            stream.is_paused = False
        await application.writes_again()
        for server in broken:
            await reset_corrupt_consumers(operator, server, are_down=True)
        await finish(operator)
    for stream_name, name in consumers:
        await operator.let_lead("s3", "consumer", stream_name, name)


async def may_stop(operator: Operator, server: str) -> bool:
    """Asks `ok-to-stop`, and ignores file streams that only lack a quorum."""
    servers, ask = operator.servers, ASK.format(server)
    if (await servers.attempt(f"{ask} --format json > answer.json"))[0]:
        return True
    reasons = await servers.run("jq -r '.summary, (.blocking[] | .because[], .losses[]?)' answer.json | sort -u")
    blocking = (await servers.run("jq -r '.blocking[].stream' answer.json | sort -u")).split()
    in_memory = (await servers.run(LIST_MEMORY_STREAMS)).split()
    if set(in_memory) != {stream.name for stream in operator.streams() if stream.storage == "memory"}:
        raise Failed(f"wrong list of memory streams: {in_memory}")
    if "is missing" in reasons:
        raise Failed(reasons)
    losses = (await servers.run("jq -r '.blocking[].losses[]?' answer.json")).split()
    if set(losses) - {"failing_disk"} or set(blocking) & set(in_memory):
        return False
    is_allowed, _ = await servers.attempt(IGNORE_BLOCKING + ask)
    if is_allowed:
        operator.notes.append(f"{server} stopped with {len(blocking)} streams ignored")
    return is_allowed


async def choose(operator: Operator, broken: list[str], has_last_resort: bool = False) -> str:
    leader = await meta_leader(operator)
    broken = sorted(broken, key=lambda server: server == leader)
    for _ in range(6):
        for server in broken:
            if await may_stop(operator, server):
                return server
        await asyncio.sleep(10)
    refusal = json.loads((operator.servers.folder / "answer.json").read_text())["summary"]
    if not has_last_resort:
        raise Failed(refusal)
    operator.notes.append(f"last resort after: {refusal}")
    return broken[0]


async def wait_for_catch_up(operator: Operator) -> None:
    """With another server still broken, the command can only time out."""
    await operator.servers.attempt("metawatch ok-to-stop --any --keep-messages=false --wait 1m")


async def several_read_only_disks(
    operator: Operator, disks: tuple[str, ...] = ("s3", "s2"), writes_meta_log: bool = False
) -> None:
    """Beside R3 memory streams, this can need the last resort of a stop without an OK.

    If all three disks fail and the copies aren't put back, even the R3 streams lose acknowledged messages on 2.15.
    """
    broken = list(disks)
    await fail_and_save(operator, disks, writes_meta_log)
    has_memory_streams = any(stream.storage == "memory" for stream in operator.streams())
    while broken:
        server = await choose(operator, broken, has_last_resort=writes_meta_log or has_memory_streams)
        await repair(operator, server)
        await wait_for_catch_up(operator)
        broken.remove(server)
    await finish(operator)


async def all_writes_fail_briefly(operator: Operator) -> None:
    """Every write fails for 2 seconds on all servers."""
    servers = operator.servers
    await prepare(operator)
    for limit in (0, resource.RLIM_INFINITY):
        for server in ALL:
            resource.prlimit(servers.processes[server].pid, resource.RLIMIT_FSIZE, (limit, resource.RLIM_INFINITY))
        await asyncio.sleep(2)
    await wait_for_page(operator)
    for _ in ALL:
        _, reports = await servers.attempt("metawatch impact; metawatch ok-to-stop --any")
        if broken := sorted(set(re.findall(r"(s\d) (?:cannot write|has stopped its Raft)", reports))):
            server = await choose(operator, broken)
            await servers.stop(server)
            await servers.start(server)
            await wait_for_catch_up(operator)
    await finish(operator)


async def no_descriptors(operator: Operator, has_election: bool = False) -> None:
    """s3 has no descriptors for longer than the interval between meta snapshots. An election stops its meta log."""
    servers = operator.servers
    pid, store = servers.processes["s3"].pid, str(servers.store("s3"))
    await asyncio.sleep(SNAPSHOT_WAIT)
    _, most = resource.prlimit(pid, resource.RLIMIT_NOFILE)
    await operator.application.insist("STREAM.CREATE.NEW", {"name": "NEW", "placement": {"tags": ["s1"]}})
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (3, most))
    await asyncio.sleep(SNAPSHOT_WAIT + 15)
    if has_election:
        await servers.run(f"nats --server {servers.urls[0]} request '$JS.API.META.LEADER.STEPDOWN' ''")
        await asyncio.sleep(15)
    resource.prlimit(pid, resource.RLIMIT_NOFILE, (most, most))
    find_snapshot = block("open-files", "find", STORE_DIR=store)
    if (await servers.attempt("metawatch ok-to-stop s3"))[0] and not await servers.run(find_snapshot):
        raise Failed("s3 got an OK without a meta snapshot")
    await asyncio.sleep(30)
    has_snapshot = bool(await servers.run(find_snapshot))
    option = "--keep-messages=false" if has_election else ""
    is_allowed, answer = await servers.attempt(f"metawatch ok-to-stop s3 --wait 20s {option}")
    if not is_allowed:
        # On 2.12.8, s3 can win the election despite its write error, which leaves the last resort of `several-disks`.
        if not has_election or "no meta leader could be confirmed" not in answer:
            raise Failed(answer)
        operator.notes.append("s3 stopped without an OK, because the meta group had no leader")
    # A clean shutdown sometimes writes a snapshot, which would hide a mistake in the procedure.
    await servers.stop("s3", signal.SIGKILL)
    if not has_snapshot:
        await servers.run(block("open-files", "rm -r", STORE_DIR=store, BACKUP_DIR="saved", SYSTEM_ACCOUNT="SYS"))
        operator.notes.append("s3 started without its meta log")
    await servers.start("s3")
    # The server looks for orphans after 30 seconds.
    await asyncio.sleep(40)
    await finish(operator)


WRITE_ERROR_RECIPES = {
    "open-files": Recipe(no_descriptors, streams=FILE_STREAMS),
    "open-files-election": Recipe(partial(no_descriptors, has_election=True), streams=FILE_STREAMS),
    "read-only": Recipe(one_read_only_disk, streams=STREAMS, disks=("s3",)),
    "read-only-r1": Recipe(partial(one_read_only_disk, restores_only_r1=True), streams=STREAMS, disks=("s3",)),
    "corrupt-consumer": Recipe(corrupt_consumer_replicas, streams=FILE_STREAMS, since=(2, 15)),
    "corrupt-consumer-two": Recipe(
        partial(corrupt_most_consumer_replicas, broken=("s2", "s3")), streams=FILE_STREAMS, since=(2, 15)
    ),
    "corrupt-consumer-all": Recipe(partial(corrupt_most_consumer_replicas, broken=ALL), streams=FILE_STREAMS, since=(2, 15)),
    "two-read-only": Recipe(several_read_only_disks, streams=FILE_STREAMS, disks=("s2", "s3")),
    "two-read-only-memory": Recipe(several_read_only_disks, streams=STREAMS, disks=("s2", "s3")),
    "two-read-only-meta": Recipe(
        partial(several_read_only_disks, writes_meta_log=True), streams=STREAMS, disks=("s2", "s3")
    ),
    "three-read-only": Recipe(partial(several_read_only_disks, disks=ALL), streams=FILE_STREAMS, disks=ALL),
    "failed-writes": Recipe(all_writes_fail_briefly, streams=STREAMS),
}
