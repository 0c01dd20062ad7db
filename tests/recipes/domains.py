"""The manual's recipes for systems with JetStream domains."""

import asyncio
import base64
import contextlib
import json
import signal
from collections.abc import AsyncIterator
from typing import Any

from recipes import ALL, Operator, Recipe
from servers import Failed, Servers, until

# A peer ID is a hash of the server name, so it is the same in both domains.
S2_ID = "noC8kOtg"


async def reports(servers: Servers) -> list[dict[str, Any]]:
    """Returns the JSZ of each running server in the domain."""
    body = json.dumps({"domain": servers.domain})
    _, replies = await servers.attempt(f"nats request '$SYS.REQ.SERVER.PING.JSZ' '{body}' --raw --replies 0")
    return [json.loads(line) for line in replies.splitlines() if line.startswith("{")]


async def peers(servers: Servers) -> set[str]:
    """Returns the peers that the domain's meta leader lists, including itself."""
    for report in await reports(servers):
        meta = report["data"].get("meta_cluster", {})
        if meta.get("leader") == report["server"]["name"]:
            return {meta["leader"], *(peer["name"] for peer in meta.get("replicas", []))}
    return set()


async def expect_peers(servers: Servers, *names: str) -> None:
    async def are_listed() -> bool:
        return await peers(servers) == set(names)

    await until(f"the peers of {servers.domain} are {names}", are_listed)


async def request(servers: Servers, subject: str, body: str) -> None:
    """`nats request` exits with 0 even if the reply is an error."""

    async def succeeds() -> bool:
        command = f"nats --server {servers.urls[0]} request '{subject}' '{body}'"
        return '"success":true' in (await servers.attempt(command))[1]

    await until(f"{subject} succeeds", succeeds)


@contextlib.asynccontextmanager
async def leaf_domain(hub: Servers) -> AsyncIterator[Servers]:
    """Runs a site whose servers have the same names as the hub's, and fails if its s3 loses an R1 stream."""
    edge = Servers(hub.binary, hub.folder / "edge", ALL, domain="edge", hub=hub)
    edge.folder.mkdir()
    try:
        for name in ALL:
            await edge.start(name)
        await edge.insist("nats stream add LOCAL --subjects local --tag s3 --defaults")
        await edge.run("nats request local kept", "app")
        await expect_peers(edge, *ALL)
        yield edge
        # When the hub's s3 stops, this s3 flags itself as offline. As the meta leader, it then refuses STREAM.INFO.
        reply = await edge.run("""nats request --raw '$JS.API.STREAM.MSG.GET.LOCAL' '{"seq":1}'""", "app")
        if base64.b64encode(b"kept").decode() not in reply:
            raise Failed("the leaf domain's s3 has lost its message")
    finally:
        await edge.close()


async def remove_dead_peers_in_both_domains(operator: Operator) -> None:
    """The servers of a hub and a leaf domain have the same names. Each removal must spare the other domain's peer."""
    hub = operator.servers
    await operator.add_server()
    positions = operator.application.expecting_positions(operator.streams("LIMITS")[0], except_on="s3")
    async with leaf_domain(hub) as edge, positions:
        await hub.stop("s3", signal.SIGKILL)
        await operator.application.writes_again()
        async with operator.protecting_interest_streams():
            await operator.raise_surviving_consumers("s3")
            await request(hub, "$JS.API.SERVER.REMOVE", '{"peer":"s3"}')
            await operator.await_catch_up()
        await operator.restore_consumers()
        await expect_peers(edge, *ALL)
        await edge.stop("s2", signal.SIGKILL)
        await request(edge, "$JS.API.SERVER.REMOVE", json.dumps({"peer_id": S2_ID}))
        await expect_peers(edge, "s1", "s3")
        await request(hub, "$JS.API.META.LEADER.STEPDOWN", "")
        await expect_peers(hub, "s1", "s2", "s4")


async def evacuate_beside_a_leaf_domain(operator: Operator) -> None:
    async def is_empty() -> bool:
        return [it["data"]["streams"] for it in await reports(hub) if it["server"]["name"] == "s3"] == [0]

    hub = operator.servers
    await operator.add_server()
    async with leaf_domain(hub) as edge, operator.protecting_interest_streams():
        await operator.expect_equal_replicas()
        await request(hub, "$JS.API.SERVER.EVACUATE", '{"peer":"s3"}')
        await until("s3 holds no stream", is_empty)
        await operator.gate("s3 --strict --group hub")
        await hub.stop("s3")
        await request(hub, "$JS.API.SERVER.REMOVE", '{"peer":"s3"}')
        await operator.await_catch_up()
        await expect_peers(edge, *ALL)


async def add_a_domain(operator: Operator) -> None:
    servers, application = operator.servers, operator.application

    async def are_all_current() -> bool:
        for stream in operator.streams():
            consumers = await operator.consumers(stream.name)
            for info in (await application.insist(f"STREAM.INFO.{stream.name}"), *consumers):
                cluster = info.get("cluster", {})
                if "leader" not in cluster or not all(it["current"] for it in cluster.get("replicas", [])):
                    return False
        return True

    async with operator.protecting_interest_streams(), operator.protecting_consumers():
        await operator.gate("--any")
        servers.domain = "hub"
        for name in ALL:
            await servers.stop(name)
            await servers.start(name)
            # A leader can still list the stopped process as current for a few seconds.
            await asyncio.sleep(30)
            await until("every stream and consumer has a leader and current replicas", are_all_current)
        await operator.await_catch_up()


DOMAIN_RECIPES = {
    "dead-peer-domains": Recipe(remove_dead_peers_in_both_domains, domain="hub"),
    "evacuate-domains": Recipe(evacuate_beside_a_leaf_domain, replicas=(1, 3), since=(2, 15), domain="hub"),
    "add-domain": Recipe(add_a_domain),
}
