"""The guide's commands for the two layouts, on servers that have only the users that the chart renders."""

import asyncio
import contextlib
import json
import os
import re
import time

import guide
import yaml
from cluster import GAP_MAX, SERVERS
from guide import DEPLOYMENT, OWN_VALUES, SIDECARS, SWITCH, UPGRADE, ask_helm, follow
from pager import forwarders
from plane import until
from total_loss import (
    expect_heartbeat,
    expect_watchers,
    replace_nats_pods,
    start_and_create_a_stream,
)

ACCOUNTS = {"SYS": {}, "APP": {"jetstream": True, "users": [{"user": "app", "password": "app"}]}}


async def begin_without_the_user(site):
    """Returns a file with the release's own values, which have only the application's user."""
    accounts = {"config": {"merge": {"accounts": ACCOUNTS, "system_account": "SYS"}}}
    await site.helm("upgrade", "--reuse-values", "--values", "-", text=json.dumps(accounts))
    await site.follow_chart_accounts()
    await until("servers without the user", lambda: accepted_by(site, 0))
    await site.kubectl("create", "secret", "generic", "metawatch", "--from-literal=password=metawatch")
    own = site.folder / OWN_VALUES
    own.write_text(await ask_helm(site, "values", "--output=yaml"))
    return own


async def accepted_by(site, expected):
    """Returns whether that many servers accept the `metawatch` user."""
    accepted = 0
    for server in SERVERS:
        reader, writer = await asyncio.open_connection(site.host(server), 4222)
        with contextlib.closing(writer):
            await reader.readline()
            writer.write(b'CONNECT {"user":"metawatch","pass":"metawatch","verbose":true}\r\n')
            accepted += await reader.readline() == b"+OK\r\n"
    return accepted == expected


def rejections(site):
    return sum((site.folder / f"{server}.log").read_text().count("authentication error") for server in SERVERS)


def sidecars(site):
    return sum(it["name"] == "metawatch" for pod in site.pods().values() for it in pod["spec"]["containers"])


async def past_incidents(site):
    user = f"--server={site.urls[1]}", "--user=metawatch", "--password=metawatch", "--inbox-prefix=_METAWATCH"
    history = await site.plane.run(os.environ["METAWATCH"], "history", "--format=json", *user)
    return set(re.findall(r'"incident": ?"(\w+)"', history))


async def crash_and_recover(site, watchers):
    """Returns the history afterwards. Watchers that start later can have it only from the state of the current ones."""
    await expect_watchers(site, watchers)
    site.break_server("nats-0", "crashing")
    await expect_heartbeat(site, "an alert for the crash", lambda it: it["active"])
    site.mend()
    await expect_watchers(site, watchers)
    await until("three ready servers", site.all_ready)
    return await past_incidents(site)


async def upgrade_from_a_deployment(site):
    """The StatefulSet takes over from a Deployment with an emptyDir, without a page and with its history."""
    old, service = yaml.safe_load_all((await site.example("deployment.yaml")).replace("<a unique name>", site.name))
    old |= {"kind": "Deployment", "spec": {key: old["spec"][key] for key in ("replicas", "selector", "template")}}
    old["spec"]["template"]["spec"]["volumes"].append({"name": "state", "emptyDir": {}})
    await site.kubectl("apply", "--filename", "-", text=yaml.safe_dump_all([old, service]))
    incidents = await crash_and_recover(site, watchers=2)
    async with forwarders(site) as pages:
        await follow(site, UPGRADE)
        await expect_watchers(site, 2)
        pods = await site.kubectl("get", "pods", "--selector=app.kubernetes.io/name=metawatch", "--output=name")
        assert pods.split() == ["pod/metawatch-0", "pod/metawatch-1"], pods
        assert incidents and incidents <= await past_incidents(site) and not pages, (incidents, pages)


async def switch_from_sidecars(site):
    """Nobody is locked out or paged, the guard lets the rollout finish, and lost streams page afterwards."""
    await begin_without_the_user(site)
    await follow(site, SIDECARS)
    await until("servers with the user", lambda: accepted_by(site, len(SERVERS)))
    incidents = await crash_and_recover(site, watchers=4)
    await guide.install_guard(site)
    await until("an open gate", site.gate_is_open)
    async with forwarders(site) as pages:
        old, rejected, began = set(site.uids().values()), rejections(site), time.monotonic()
        await follow(site, DEPLOYMENT)
        await expect_watchers(site, 6)
        switch = asyncio.create_task(follow(site, SWITCH))
        try:
            while not switch.done():
                await asyncio.wait([switch], timeout=1)
                assert rejections(site) == rejected, "a server has rejected a client's credentials"
            await switch
        finally:
            switch.cancel()
        await until("new pods and an open gate", lambda: site.all_ready() and site.gate_is_open())
        assert old.isdisjoint(site.uids().values()) and sidecars(site) == 0
        await expect_watchers(site, 2)
        assert incidents and incidents <= await past_incidents(site), incidents
        gap, lost = await site.judge(began)
        site.note(f"{time.monotonic() - began:.0f} s, {gap:.1f} s without an ack, {lost} lost")
        assert gap <= GAP_MAX and not lost and not pages, (gap, lost, pages)
        assert rejections(site) == rejected and await accepted_by(site, len(SERVERS))

        # Later upgrades change nothing, whether they reuse the values or pass the files.
        manifest = await ask_helm(site, "manifest")
        for command in ("helm upgrade nats nats/nats --version VERSION --reuse-values", guide.upgrade_command(site)):
            await guide.paste(site, command)
            assert await ask_helm(site, "manifest") == manifest, command

        await replace_nats_pods(site, watchers=2)
        await start_and_create_a_stream(site)
        await until("a page for the lost streams", lambda: "META_105" in pages, 90)


async def add_and_remove_only_the_user(site):
    """Without its last part, nats-values.yaml adds the user for deployment.yaml, and an upgrade removes that user."""
    own = await begin_without_the_user(site)
    began = time.monotonic()
    await guide.add_only_the_user(site)
    await until("servers with the user", lambda: accepted_by(site, len(SERVERS)))
    assert sidecars(site) == 0
    await follow(site, DEPLOYMENT)
    await expect_watchers(site, 2)

    old = set(site.uids().values())
    await site.kubectl("delete", "--filename", site.folder / "deployment.yaml")
    await site.helm("upgrade", "--values", own)
    await until("the rollout", lambda: site.all_ready() and old.isdisjoint(site.uids().values()), 600)
    assert await accepted_by(site, 0) and "metawatch" not in (await ask_helm(site, "manifest")).lower()
    assert await site.kubectl("get", "pvc", "--output=name")
    await guide.paste(site, *guide.commands(guide.steps("Remove metawatch")[5]))
    assert not await site.kubectl("get", "pvc", "--output=name")
    gap, lost = await site.judge(began)
    assert gap <= GAP_MAX and not lost, (gap, lost)
