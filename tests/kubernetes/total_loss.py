"""The watchers of deployment.yaml, with and without the sidecars, when all NATS pods return with empty volumes."""

import asyncio
import contextlib
import functools
import json
import shutil
import signal

import nats
import yaml
from cluster import CHART, SERVERS
from plane import until


async def install_sidecars(site):
    values, system = await site.example("nats-values.yaml"), f"metawatch.env.METAWATCH_SYSTEM={site.name}"
    old = set(site.uids().values())
    await site.kubectl("create", "secret", "generic", "metawatch", "--from-literal=password=metawatch")
    if CHART:
        await site.helm("upgrade", "--reuse-values", "--values", "-", "--set", system, text=values)
    else:
        # Only the chart can render the file's templates, which add these variables.
        own = yaml.safe_load(values)["metawatch"]
        login = {"METAWATCH_USER": "metawatch", "METAWATCH_PASSWORD": "file:///etc/metawatch/password"}
        env = own["env"] | login | {"METAWATCH_SYSTEM": site.name, "METAWATCH_SERVER": "nats://nats:4222"}
        container = own["container"] | {"image": own["image"], "env": [{"name": it, "value": env[it]} for it in env]}
        patch = [
            {"op": "add", "path": "/spec/template/spec/containers/-", "value": container},
            {"op": "add", "path": "/spec/template/spec/volumes", "value": own["volumes"]},
        ]
        await site.kubectl("patch", "statefulset", "nats", "--type=json", "--patch", json.dumps(patch))
    await until("the rollout", lambda: site.all_ready() and old.isdisjoint(site.uids().values()))


async def expect_heartbeat(site, what, condition):
    async def has_arrived():
        with contextlib.suppress(nats.errors.TimeoutError):
            return condition(json.loads((await heartbeats.next_msg(timeout=5)).data))

    client = await nats.connect(
        site.urls, user="metawatch", password="metawatch", max_reconnect_attempts=-1, reconnect_time_wait=0.5,
        error_cb=site.note_error,
    )
    try:
        heartbeats = await client.subscribe("metawatch.heartbeat")
        await until(what, has_arrived, 90)
    finally:
        await client.close()


def pages_for_lost_streams(heartbeat):
    return any((it["check"], it["severity"]) == ("META_105", "critical") for it in heartbeat["active"])


@contextlib.contextmanager
def frozen(processes):
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)


async def replace_all_pods(site, watchers):
    """Returns once the new pods exist. Their servers start after `site.mend()`."""
    await site.install_watchers()
    await expect_heartbeat(site, "healthy watchers", lambda it: it["watchers"] == watchers and it["status"] == "ok")
    await asyncio.sleep(15)
    old = set(site.uids().values())
    for server in SERVERS:
        site.break_server(server, "crashing")
    await site.kubectl("delete", "pod", "--wait=false", *SERVERS)
    await until("new pods", lambda: len(site.uids()) == len(SERVERS) and old.isdisjoint(site.uids().values()))
    for server in SERVERS:
        shutil.rmtree(site.folder / server)
    await asyncio.sleep(5)


async def start_and_create_a_stream(site):
    site.mend()
    config = json.dumps({"name": "FILE", "num_replicas": 3})
    await until("a new stream", functools.partial(site.ask, "$JS.API.STREAM.CREATE.FILE", config))


async def lose_streams_behind_the_service(site):
    """The Service has no endpoints until a pod is ready, so an application that connects directly is faster."""
    await replace_all_pods(site, watchers=2)
    with frozen([process for name, process in site.processes.items() if name not in SERVERS]):
        await start_and_create_a_stream(site)
        await until("three ready servers", site.all_ready)
    await expect_heartbeat(site, "a page for the lost streams", pages_for_lost_streams)


async def lose_streams_beside_sidecars(site):
    """The new sidecars have no state, so this pages only if the Deployment's watchers are back before they elect."""
    await install_sidecars(site)
    await replace_all_pods(site, watchers=5)
    with frozen([site.sidecars[server] for server in SERVERS]):
        await start_and_create_a_stream(site)
        await asyncio.sleep(5)
    await expect_heartbeat(site, "a page from five watchers", lambda it: it["watchers"] == 5 and pages_for_lost_streams(it))
