"""The guard on Kubernetes: what it promises, and rollouts and drains beside a faulty server with and without it."""

import argparse
import asyncio
import itertools
import json
import pathlib
import re
import shutil
import statistics
import sys
import tempfile
import time
import traceback

import nats
import total_loss
from budget import guard_a_customized_budget
from cluster import CHART, GAP_MAX, SERVERS, Site
from kubelet import Kubelet, is_ready
from layouts import (
    add_and_remove_only_the_user,
    switch_from_sidecars,
    upgrade_from_a_deployment,
)
from plane import Plane, until
from policy import Policy
from restore import copy_a_stopped_store, restore_a_store
from values import follow_every_procedure

FAULTS = ("cut off", "lagging", "crashing")
# A fault begins this long before the rollout or the drain, and ends this long after their start.
LEAD, LASTS = 15, 45
NEED_CHART = (
    switch_from_sidecars,
    add_and_remove_only_the_user,
    guard_a_customized_budget,
    total_loss.lose_streams_and_the_sidecars,
    total_loss.lose_streams_and_attach_the_volume_late,
)


async def stays(what, condition, seconds=15):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        assert condition(), what
        await asyncio.sleep(0.25)


async def refuses_evictions(site):
    return not await site.may_evict("nats-2")


async def install_break_and_remove(site):
    """No server restarts or leaves the service, and the off switch works."""
    uids = site.uids()
    await site.install_guard()
    await until("an allowed eviction", lambda: site.may_evict("nats-2"))
    (site.folder / "password").write_text("wrong")
    await until("a refused eviction", lambda: refuses_evictions(site))
    slices = await site.kubectl("get", "endpointslices", "--selector=kubernetes.io/service-name=nats", "--output=json")
    endpoints = (it for part in json.loads(slices)["items"] for it in part["endpoints"])
    assert {it["targetRef"]["name"]: it["conditions"]["ready"] for it in endpoints} == dict.fromkeys(SERVERS, True)
    await site.kubectl("scale", "deployment", "metawatch-gate", "--replicas", "0")
    await until("an eviction without the gate", lambda: site.may_evict("nats-2"))
    await site.remove_guard()
    await stays("the servers run on", lambda: site.uids() == uids and site.all_ready())
    assert await site.may_evict("nats-2")


async def keep_an_r1_memory_stream(site):
    """The shipped probe closes the gate once such a stream has a message, and opens it when the stream has replicas."""
    config = {"name": "ONLY", "storage": "memory"}
    await until("the stream", lambda: site.ask("$JS.API.STREAM.CREATE.ONLY", json.dumps(config)))
    await site.install_guard()
    await until("a message", lambda: site.ask("ONLY", "message"))
    await until("a refused eviction", lambda: refuses_evictions(site))
    await stays("the gate is closed", lambda: not site.gate_is_open())
    await until("the edit", lambda: site.ask("$JS.API.STREAM.UPDATE.ONLY", json.dumps(config | {"num_replicas": 3})))
    await until("an allowed eviction", lambda: site.may_evict("nats-2"))


async def drain_a_server_with_the_gate(site):
    """The drain ends although the server goes first and finds no other node, as with a local volume."""
    await site.install_guard()
    node = site.pods()["nats-2"]["spec"]["nodeName"]
    await site.kubectl("cordon", f"--selector=site={site.name},kubernetes.io/hostname!={node}")
    await site.kubectl("delete", "pod", *site.pods("metawatch-gate"))
    await until("an open gate", site.gate_is_open)
    await site.kubectl("drain", node, "--delete-emptydir-data", "--pod-selector=app.kubernetes.io/component=nats")
    await until("a closed gate", lambda: not site.gate_is_open())
    await site.kubectl("drain", node, "--delete-emptydir-data", "--timeout=60s")
    assert not await site.may_evict("nats-0")


async def cure_by_hand(site):
    """A rollout waits for a faulty server, whose pod may be deleted by hand and returns with the new template."""
    await site.install_guard()
    uids = site.uids()
    site.break_server("nats-0", "crashing")
    await until("a refused eviction", lambda: refuses_evictions(site))
    await site.begin_rollout()
    await stays("the rollout waits", lambda: all(site.uids().get(it) == uids[it] for it in SERVERS[1:]))
    assert "is not ready; see `metawatch ok-to-stop --any`" in await site.kubectl("get", "events")
    await site.kubectl("delete", "pod", "nats-0", "--ignore-not-found")
    site.mend()
    await until("the rollout", lambda: site.all_ready() and set(uids.values()).isdisjoint(site.uids().values()), 600)


async def retry_after_backoff(site):
    """After many refusals, a rollout waits even though the gate is open, until the StatefulSet is annotated."""

    async def retry():
        await site.kubectl("annotate", "statefulset", "nats", "--overwrite", f"retried={time.time_ns()}")

    await site.install_guard()
    uids = site.uids()
    await site.reconnect_without("nats-0")
    site.break_server("nats-0", "cut off")
    await until("a closed gate", lambda: not site.gate_is_open())
    await site.begin_rollout()
    # The controller retries after about 20 and 41 seconds. Refusals between those make its next wait the longest.
    await stays("the rollout waits", lambda: site.uids() == uids, 25)
    for _ in range(10):
        await retry()
    await stays("a retry does not bypass the guard", lambda: site.uids() == uids, 25)
    site.mend()
    await until("an open gate", site.gate_is_open)
    await stays("the controller backs off", lambda: site.uids() == uids)
    await retry()
    await until("the first restart", lambda: site.uids() != uids, 60)


async def scale_to_zero(site):
    """The gate holds the last servers until the guard is switched off."""
    await site.install_guard()
    await site.kubectl("scale", "statefulset", "nats", "--replicas", "0")
    await until("a closed gate", lambda: not site.gate_is_open())
    await stays("a server is left", lambda: any(map(is_ready, site.pods().values())))
    await site.kubectl("label", "namespace", site.name, "metawatch-guard-")
    await until("no server", lambda: not site.pods())


async def warn_after_ten_minutes(site):
    """The watchers of deployment.yaml, applied without the Prometheus operator, name what keeps the gate closed."""
    await site.install_watchers()
    await site.install_guard()
    client = await nats.connect(site.urls[2], user="metawatch", password="metawatch", inbox_prefix="_METAWATCH")
    alerts = await client.subscribe("metawatch.alert.META_110.>")
    site.break_server("nats-0", "crashing")
    began = time.monotonic()
    event = json.loads((await alerts.next_msg(timeout=700)).data)
    site.note(event["summary"])
    assert time.monotonic() - began >= 600 and event["severity"] == "warning" and "nats-0" in event["summary"], event
    site.mend()
    # A watcher that reconnects can publish an event twice.
    while (later := json.loads((await alerts.next_msg(timeout=120)).data))["id"] == event["id"]:
        pass
    assert later["reason"] == "recovered", later
    await client.close()


async def trial(site, action, guarded, fault, victim):
    """Returns how long it took, the longest time without an ack, and the number of lost messages."""
    if guarded:
        await site.install_guard()
    if fault:
        # The application stays clear of the faulty server, so that only a lost quorum stops it.
        await site.reconnect_without(victim)
        if fault == "lagging":
            # A leader behind a slow route does not lag. It holds up the writes, whether a server stops or not.
            await until("a follower", lambda: site.follows(victim))
        site.break_server(victim, fault)
        await asyncio.sleep(LEAD)
        asyncio.get_running_loop().call_later(LASTS, site.mend)
    began = time.monotonic()
    await getattr(site, action)()
    await until("three ready servers", site.all_ready)
    took = time.monotonic() - began
    await asyncio.sleep(began + (LASTS + 10 if fault else 0) - time.monotonic())
    gap, lost = await site.judge(began)
    site.note(f"{took:.0f} s, {gap:.1f} s without an ack, {lost} lost")
    return took, gap, lost


def report(results):
    """Prints the figures, and returns whether the guard has kept every quorum and message."""
    print("\n| action | server | guard | runs | quorums lost | longest without an ack | messages lost | median time |")
    print("|---|---|---|---|---|---|---|---|")
    for (action, faulty, guarded), runs in sorted(results.items()):
        times, gaps, lost = zip(*runs, strict=True)
        print(
            f"| {action} | {'faulty' if faulty else 'healthy'} | {'yes' if guarded else 'no'} | {len(runs)} "
            f"| {sum(gap > GAP_MAX for gap in gaps)} | {max(gaps):.1f} s | {sum(lost)} | {statistics.median(times):.0f} s |"
        )
    return all(gap <= GAP_MAX and not lost for key, runs in results.items() if key[2] for _, gap, lost in runs)


async def everything(kubelet, options):
    room, results = asyncio.Semaphore(options.at_once), {}

    async def attempt(name, work, *arguments):
        if not re.search(options.only, name):
            return True
        if work in NEED_CHART and not CHART:
            print(f"{name} skipped, because METAWATCH_NATS_CHART names no chart", flush=True)
            return True
        try:
            async with room, Site(kubelet, name) as site:
                result = await work(site, *arguments)
        except Exception:  # noqa: BLE001 (the other clusters go on)
            print(f"{name} FAILED\n{traceback.format_exc()}", flush=True)
            return False
        print(name, *(f"{figure:.1f}" for figure in result) if result else ["ok"], flush=True)
        if result:
            results.setdefault((arguments[0], bool(arguments[2]), arguments[1]), []).append(result)
        return True

    promises = (
        warn_after_ten_minutes,
        install_break_and_remove,
        keep_an_r1_memory_stream,
        drain_a_server_with_the_gate,
        cure_by_hand,
        retry_after_backoff,
        scale_to_zero,
        restore_a_store,
        copy_a_stopped_store,
        total_loss.lose_streams_behind_the_service,
        total_loss.lose_streams_beside_sidecars,
        total_loss.lose_streams_and_the_stateful_set,
        upgrade_from_a_deployment,
        *NEED_CHART,
    )
    attempts = [attempt(promise.__name__.replace("_", "-"), promise) for promise in promises]
    faults = [FAULTS[number % len(FAULTS)] for number in range(options.rounds)] + [None] * (options.rounds // 3)
    for (number, fault), action, guarded in itertools.product(enumerate(faults), ("rollout", "drain"), (True, False)):
        name = f"{action}-{number}-{fault or 'healthy'}-{'guarded' if guarded else 'plain'}".replace(" ", "-")
        attempts.append(attempt(name, trial, action, guarded, fault, SERVERS[number % 2]))
    return all(await asyncio.gather(*attempts)) & report(results)


async def main(options, folder):
    plane = Plane(folder)
    await plane.start()
    try:
        await Policy(plane).upgrade_delete_and_apply_again()
        print("policy ok", flush=True)
        passed = await follow_every_procedure(plane, options.only)
        kubelet = Kubelet(plane)
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(kubelet.watch())
            passed &= await everything(kubelet, options)
            watching.cancel()
        return passed
    finally:
        await plane.stop()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="faulty clusters for each action, with and without guard")
    parser.add_argument("--at-once", type=int, default=8, help="how many clusters run side by side")
    parser.add_argument("--only", default="", help="run only what has a name that matches this")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if all passes")
    chosen, work = parser.parse_args(), pathlib.Path(tempfile.mkdtemp(prefix="metawatch-guard-"))
    print(f"logs: {work}", flush=True)
    if not asyncio.run(main(chosen, work)):
        sys.exit("the guard has failed")
    if not chosen.keep:
        shutil.rmtree(work)
