"""Restarts beside an interest stream with memory storage, with and without the procedure `interest`."""

import asyncio
import itertools

from recipes import ALL, Operator, Recipe, run_restart_script
from servers import Failed, until

# The loss is a race at startup, which a busy backlog loses in about half of all restarts.
RESTARTS_MAX = 12
ROLLOUTS = 3


async def restart_protected(operator: Operator) -> None:
    """`ok-to-stop` refuses until the stream is protected, and then needs no option."""
    await operator.expect_refusal("s3", "explain interest")
    async with operator.protecting_interest_streams(keeps_stores=True):
        for _ in range(ROLLOUTS):
            await run_restart_script(operator, [])
        await operator.await_catch_up()


async def restart_despite_the_refusal(operator: Operator) -> None:
    """The control: restarts s3 until its replica lacks some of the backlog, and then lets it deliver that backlog."""

    async def is_reported() -> bool:
        return any(event["check"] == "META_107" for event in operator.events)

    servers, [stream] = operator.servers, operator.application.streams
    await operator.expect_refusal("s3", "explain interest")
    for restarts in itertools.count(1):
        await servers.run("metawatch ok-to-stop s3 --keep-messages=false --wait 2m")
        await servers.stop("s3")
        await operator.application.writes_again()
        await servers.start("s3")
        await asyncio.sleep(15)
        backlog = len(stream.acknowledged["later"])
        if (await operator.replica_states(stream.name))["s3"]["messages"] < backlog:
            break
        if restarts == RESTARTS_MAX:
            raise Failed(f"{restarts} restarts have left no gap")
    operator.notes.append(f"restart {restarts} left a gap")
    await until("the watcher raises META_107", is_reported)
    await operator.let_lead("s3", "stream", stream.name)
    await operator.let_lead("s3", "consumer", stream.name, "later")
    # The counts no longer prove the gap, but the watcher remembers it.
    for server in ALL[:2]:
        await operator.expect_refusal(f"{server} --keep-messages=false", "s3 is missing")


INTEREST_RECIPES = {
    "interest-memory": Recipe(restart_protected, streams=(("SWITCHED", "memory", 3),)),
    "interest-unprotected": Recipe(restart_despite_the_refusal, since=(2, 12), streams=(("INTEREST", "memory", 3),)),
}
