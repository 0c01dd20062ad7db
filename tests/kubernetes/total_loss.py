"""Every layout must page when all NATS pods return with empty volumes, even if the watchers were replaced too."""

import asyncio
import contextlib
import functools
import json
import os
import shutil
import signal

import nats
import yaml
from cluster import CHART, SERVERS
from pager import forwarders
from plane import until

WITH_VOLUME = "nats-metawatch-0"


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


async def expect_watchers(site, count):
    await expect_heartbeat(site, f"{count} watchers", lambda it: it["watchers"] == count and it["status"] == "ok")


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


async def replace_nats_pods(site, watchers, and_all_others=False):
    """Returns once the new NATS pods exist. Pods that return under their old names start after `site.mend()`."""
    await expect_watchers(site, watchers)
    await asyncio.sleep(15)
    old = set(site.uids().values())
    # As in a power failure, no watcher sees the servers stop or gets to save anything more.
    lost = [*site.processes] if and_all_others else SERVERS
    site.crashing |= {*lost}
    for process in (*site.sidecars.values(), *map(site.processes.get, lost)):
        if process and process.returncode is None:
            process.kill()
    await site.kubectl("delete", "pod", "--wait=false", *(["--all"] if and_all_others else SERVERS))
    await until("new pods", lambda: len(site.uids()) == len(SERVERS) and old.isdisjoint(site.uids().values()))
    for server in SERVERS:
        shutil.rmtree(site.folder / server)
    await asyncio.sleep(5)


async def start_and_create_a_stream(site):
    site.crashing -= {*SERVERS}
    config = json.dumps({"name": "FILE", "num_replicas": 3})
    await until("a new stream", functools.partial(site.ask, "$JS.API.STREAM.CREATE.FILE", config))


async def lose_streams_behind_the_service(site):
    """The Service has no endpoints until a pod is ready, so an application that connects directly is faster."""
    await site.install_watchers()
    await replace_nats_pods(site, watchers=2)
    with frozen([process for name, process in site.processes.items() if name not in SERVERS]):
        await start_and_create_a_stream(site)
        await until("three ready servers", site.all_ready)
    await expect_heartbeat(site, "a page for the lost streams", pages_for_lost_streams)


async def lose_streams_and_all_pods(site, watchers, meanwhile=None):
    """The watchers with volumes start after `meanwhile`, or else together with the servers."""
    async with forwarders(site) as pages:
        await replace_nats_pods(site, watchers, and_all_others=True)
        if not meanwhile:
            site.mend()
        await start_and_create_a_stream(site)
        if meanwhile:
            await meanwhile()
            site.mend()
        await until("a page for the lost streams", lambda: "META_105" in pages, 90)
    await expect_heartbeat(site, "all watchers", lambda it: it["watchers"] == watchers and pages_for_lost_streams(it))
    user = f"--server={site.urls[1]}", "--user=metawatch", "--password=metawatch", "--inbox-prefix=_METAWATCH"
    printed = await site.plane.run("sh", "-c", '"$@"; test $? = 2', "sh", os.environ["METAWATCH"], "check", *user)
    assert printed.startswith("CRITICAL"), printed


async def lose_streams_and_the_stateful_set(site):
    await site.install_watchers()
    await lose_streams_and_all_pods(site, 2, lambda: until("three ready servers", site.all_ready))


async def lose_streams_and_the_sidecars(site):
    await install_sidecars(site)
    await lose_streams_and_all_pods(site, 4)


async def lose_streams_and_attach_the_volume_late(site):
    """The only saved state is that of a reserve, which returns after the new sidecars have elected one of their own."""
    await install_sidecars(site)
    site.break_server(WITH_VOLUME, "crashing")
    await expect_watchers(site, 3)
    shutil.rmtree(site.kubelet.claims[site.name, f"metawatch-state-{WITH_VOLUME}"])
    site.mend()
    await lose_streams_and_all_pods(site, 4, lambda: expect_watchers(site, 3))


async def lose_streams_beside_sidecars(site):
    """The watchers of deployment.yaml keep running, but reconnect only after the new sidecars have elected one."""
    await install_sidecars(site)
    await site.install_watchers()
    # Only the chart renders the sidecars' watcher with a volume.
    watchers = 6 if CHART else 5
    await replace_nats_pods(site, watchers)
    with frozen([process for name, process in site.processes.items() if name not in SERVERS]):
        await start_and_create_a_stream(site)
        await expect_watchers(site, 3)
    await expect_heartbeat(site, "a page", lambda it: it["watchers"] == watchers and pages_for_lost_streams(it))
