"""A restore from volume snapshots of running servers, as in `all-down` and in the runbook for META_106."""

import asyncio
import signal

from recipes import AFTER_A_LOSS, ALL, Operator, Recipe
from saved_streams import (
    later_subjects,
    publish,
    publish_again,
    recreate_consumers_ahead,
)
from servers import Failed, until

STREAM = "LIMITS_file_3"
ONLY_ON_S3 = 3000
RAFT_GROUPS = f"""
{{ nats stream info {STREAM} -j; nats consumer ls {STREAM} --names | xargs -n 1 nats consumer info {STREAM} -j; }} |
  jq -r '.cluster.raft_group // empty'
"""


async def restore_snapshots(operator: Operator, order: tuple[str, ...]) -> None:
    """The snapshot of s3 is the newest. The last server starts once the stream takes messages."""
    servers, application = operator.servers, operator.application
    for name in ALL:
        for _ in range(ONLY_ON_S3 if name == "s3" else 0):
            await publish(application, f"{STREAM}.other", b"message")
        # A follower stores the last message only once the leader has told it of the commit.
        await asyncio.sleep(2 if name == "s3" else 0)
        servers.processes[name].send_signal(signal.SIGSTOP)
        await servers.run(f"cp -a {name} {name}-snapshot")
        servers.processes[name].send_signal(signal.SIGCONT)
    await operator.stop_all()
    await asyncio.sleep(3)
    application.forget()
    for name in order:
        if name == order[-1]:
            await application.writes_again()
        await servers.run(f"rm -r {name} && mv {name}-snapshot {name}")
        await servers.start(name)


async def start_the_newest_first(operator: Operator) -> None:
    """Every new message must be kept, and the moved directory must have those of only the newest snapshot."""
    await restore_snapshots(operator, ("s3", "s1", "s2"))
    await operator.await_catch_up(AFTER_A_LOSS)


async def rebuild_the_replica_ahead(operator: Operator) -> None:
    """The newest snapshot starts last. Its replica stays broken after a rebuild unless its Raft logs are moved too."""
    servers = operator.servers

    async def is_ahead() -> bool:
        sequences = {name: it["last_seq"] for name, it in (await operator.replica_states(STREAM)).items()}
        return len(sequences) == 3 and sequences["s3"] > sequences["s1"] + 1000

    await restore_snapshots(operator, ALL)
    await asyncio.sleep(20)
    await until("s3 is ahead of the others", is_ahead)
    async with operator.protecting_consumers():
        logs = [f"s3/jetstream/SYS/_js_/{group}" for group in (await servers.run(RAFT_GROUPS, "app")).split()]
        await operator.gate(f"s3 --ignore APP/{STREAM}", AFTER_A_LOSS)
        await servers.stop("s3")
        await servers.run(f"mkdir saved && mv s3/jetstream/APP/streams/{STREAM} {' '.join(logs)} saved")
        await servers.start("s3")
        await operator.await_catch_up(AFTER_A_LOSS)
    await asyncio.sleep(10)
    for stream in operator.streams():
        stream.is_paused = True
    lost = await later_subjects(operator, STREAM, f"saved/{STREAM}")
    await recreate_consumers_ahead(operator)
    if lost.count(f"{STREAM}.other") != ONLY_ON_S3:
        raise Failed(f"the moved directory has only {len(lost)} later messages")
    await publish_again(operator, STREAM, f"saved/{STREAM}")
    for stream in operator.streams():
        stream.is_paused = False
    operator.notes.append(f"{len(lost)} messages were only on s3")


SNAPSHOT_RECIPES = {
    "snapshots": Recipe(start_the_newest_first, streams=(("LIMITS", "file", 3),)),
    "ahead-of-leader": Recipe(rebuild_the_replica_ahead, since=(2, 11), streams=(("LIMITS", "file", 3),)),
}
