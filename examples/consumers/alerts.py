"""An example pager for metawatch's critical alerts. It implements the three rules in docs/consumers.md.

It needs Python 3.15 or later:

pip install 'nats-py[nkeys]'
NATS_URL=nats://host1:4222,nats://host2:4222 NATS_USER=pager NATS_PASSWORD=… python alerts.py

In operator mode, set NATS_CREDS to a credentials file instead of the user and password.
The servers can also be given as an argument, such as nats://user:password@host1:4222,nats://host2:4222.
Percent-encode any punctuation in that password. To use a client certificate, load it into an ssl.SSLContext
and pass that to nats.connect as `tls`.
"""

import asyncio
import asyncio.constants
import json
import math
import os
import sys
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

import nats
from nats.aio.msg import Msg

Json = dict[str, Any]


def page(key: str, text: str) -> None:
    print("PAGE    ", key, text, flush=True)  # Call your paging service here.


def end_page(key: str) -> None:
    print("all well", key, flush=True)


def sees_no_member(beat: Json) -> bool:
    if "groups" in beat.get("left_out", {}):
        return not beat["epoch"]["heard"]
    return all(group.get("answering") == 0 for group in beat["groups"])


def reports_outage(beat: Json) -> bool:
    # A server or a site can stay down for days, so its alert must not hide a later outage of the others.
    critical = [it for it in beat["active"] if it["severity"] == "critical"]

    def is_reported(group: Json) -> bool:
        checks = [it["check"] for it in critical if it["group"] == group["name"]]
        return "META_006" in checks or "META_101" in checks or checks.count("META_001") >= group.get("quorum", 1)

    return bool(critical) and all(is_reported(group) for group in beat["groups"])


class System:
    """Tracks the open alerts of one NATS system."""

    def __init__(self) -> None:
        self.now = 0  # Counts ticks, so that a pause of this process does not look like missing heartbeats.
        self.pages: dict[str, tuple[str, int]] = {}  # Each open alert's key, and when it was last listed.
        self.quiet_key = ""
        self.heartbeat_due, self.sight_due, self.interval = 20.0, math.inf, 3600.0
        self.had_meta_group = False

    def on_heartbeat(self, name: str, beat: Json) -> None:
        alerts = {f"{it['check']}/{it['group']}/{it.get('peer', '_')}": it for it in beat["active"]}
        critical = {about: it for about, it in alerts.items() if it["severity"] == "critical"}
        # Extend the timeout only after two consecutive heartbeats report a longer interval.
        before, self.interval = self.interval, min(3600, beat["interval_ms"] / 1000)
        self.heartbeat_due = self.now + max(20, 4 * min(before, self.interval))
        self.had_meta_group |= bool(beat["groups"])

        # Rule 1: page for each critical alert that is not part of a lost quorum.
        paging = [about for about, it in critical.items() if "quorum_incident" not in it]
        for about in paging:
            key = self.pages[about][0] if about in self.pages else f"{name}/{about}"
            if about not in self.pages:
                page(key, alerts[about].get("summary", beat["summary"]))
            self.pages[about] = key, self.now

        if sees_no_member(beat) and not reports_outage(beat) and (self.had_meta_group or not beat["epoch"]["heard"]):
            self.sight_due = min(self.sight_due, self.now + 60)
            return
        self.sight_due = math.inf

        # Rule 2: resolve an alert once it has been gone for 5 seconds, because another watcher may still list it.
        is_calm = beat.get("calm") or beat["status"] == "ok"
        lists_all = beat["status"] == "alerting" and len(beat["active"]) == beat["incidents"]
        undecided = [it for it in alerts.values() if it["state"] == "suspected" or "quorum_incident" in it]
        still_open = {*alerts, *(f"META_006/{it['group']}/_" for it in undecided)}
        for about, (key, listed_at) in list(self.pages.items()):
            if (is_calm or (lists_all and about not in still_open)) and self.now - listed_at > 5:
                del self.pages[about]
                end_page(key)
        if self.quiet_key and (is_calm or paging or (lists_all and not undecided) or not self.had_meta_group):
            end_page(self.quiet_key)
            self.quiet_key = ""

    def tick(self, name: str) -> None:
        # Rule 3: page when monitoring stops.
        self.now += 1
        if self.now > min(self.heartbeat_due, self.sight_due) and not self.quiet_key:
            why = "no heartbeats from metawatch" if self.now > self.heartbeat_due else "metawatch sees no meta group"
            self.quiet_key = f"{name}/quiet"
            page(self.quiet_key, f"{why}: nobody is watching")


systems = {"": System()}  # The empty ID is for a system whose ID is not known yet.


async def on_heartbeat(message: Msg) -> None:
    beat = json.loads(message.data)
    name = beat.get("system") or (next(iter(systems)) if len(systems) == 1 else "")
    former = next((it for it in [name, *beat.get("system_aliases", []), ""] if it in systems), name)
    if former in systems or len(systems) < 64:
        system = systems.get(former, System())
        system.on_heartbeat(name, beat)
        systems.pop(former, None)
        systems[name] = system


async def watch_for_silence() -> None:
    while True:
        await asyncio.sleep(1)
        for name, system in systems.items():
            system.tick(name)


async def main(servers: list[str]) -> None:
    # Start the timer before connecting, so that rule 3 pages even if no server is reachable.
    watchdog = asyncio.create_task(watch_for_silence())
    reported: set[type] = set()

    async def on_error(error: Exception) -> None:
        # Report each kind of error once, because it repeats while the client is disconnected.
        if type(error) not in reported:
            print(f"{type(error).__name__}: {error}", file=sys.stderr)
        reported.add(type(error))

    # Pass the credentials as options, so that they also apply to discovered servers.
    first = urlsplit(servers[0])
    user, password = unquote(first.username or ""), unquote(first.password or "")
    if not user:
        user, password = os.getenv("NATS_USER", ""), os.getenv("NATS_PASSWORD", "")
    login: Json = {"user": user, "password": password} if password else {"token": user} if user else {}
    if credentials_file := os.getenv("NATS_CREDS"):
        # With any other file, the client hangs or fails without naming the cause.
        if b"BEGIN NATS USER JWT" not in Path(credentials_file).read_bytes():
            sys.exit(f"NATS_CREDS={credentials_file}: not a credentials file")
        login["user_credentials"] = credentials_file
    # By default, the client takes minutes to detect a frozen server, and then waits 30 s for the TLS shutdown.
    asyncio.constants.SSL_SHUTDOWN_TIMEOUT = 0.1
    # The client closes permanently when a server revokes its credentials, so create a new one.
    while not watchdog.done():
        client = await nats.connect(servers, ping_interval=1, max_reconnect_attempts=-1, error_cb=on_error, **login)
        await client.subscribe("metawatch.heartbeat", cb=on_heartbeat)
        print("listening", flush=True)
        while not client.is_closed and not watchdog.done():
            await asyncio.sleep(1)
    await watchdog


if __name__ == "__main__":
    given = sys.argv[1] if len(sys.argv) > 1 else os.getenv("NATS_URL") or "127.0.0.1:4222"
    asyncio.run(main([one if "://" in one else f"nats://{one}" for one in given.split(",") if one]))
