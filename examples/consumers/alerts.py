"""Pages for metawatch's critical alerts.

pip install nats-py; python alerts.py nats://user:password@127.0.0.1:4222,nats://…

It pages whenever an incident opens, catches up from the heartbeats, and pages when those stop.
"""

import asyncio
import json
import sys
import time
from urllib.parse import unquote, urlsplit

import nats

# A watcher may start without knowing what is open. After this many seconds it has seen every fault itself.
SETTLED = 600
# Heartbeats before 0.4.0 do not say which alerts are part of a lost quorum.
# None is for longer than this after its end.
FOLDED = 60


def say(line: str) -> None:
    print(line.rstrip(), flush=True)


class Consumer:
    def __init__(self) -> None:
        # By id: the number of the last event, what the incident is about, which watcher of which system
        # reported it last, and when; whether its page is open, and what that said.
        self.incidents: dict[str, dict] = {}
        # By id: all ids of the system, who watches it and since when; when the last heartbeat came, what it
        # listed, and how long the next one may take; whether we paged because none came.
        # At first, the system without an id stands for whoever may be watching.
        now = self.looked = time.monotonic()
        self.systems = {"": {"ids": set(), "watcher": "", "last": now, "patience": 30, "quiet": False}}

    async def on_alert(self, message) -> None:
        event = json.loads(message.data)
        about = (event["check"], event["group"].get("name"), (event.get("peer") or {}).get("id"))
        source = {"system": event.get("system") or "", "watcher": event["monitor"]["instance"]}
        self.learn(event, event["summary"], about, source)
        if event["state"] == "resolved":
            # Watchers that could not hear each other opened these for the same fault. They end together.
            for incident in event.get("merged", []):
                self.close(incident)

    async def on_heartbeat(self, message) -> None:
        beat = json.loads(message.data)
        source = {"system": beat.get("system") or "", "watcher": beat["monitor"]["instance"]}
        system, listed = self.hear(beat, **source), set()
        for one in beat["active"]:
            about = (one["check"], one["group"], one.get("peer"))
            listed |= {one["incident"], about}
            if one["check"] == "META_006" and one["state"] == "firing":
                system["lost"] = (one["group"], system["last"] + FOLDED)
            elif one["check"] == "META_001" and one["group"] == system["lost"][0] and system["last"] < system["lost"][1]:
                one["quorum_incident"] = "unknown"
            # Its event may be on its way, so what only one heartbeat lists can wait for the next.
            if one["incident"] in system["listed"]:
                known = self.incidents.get(one["incident"])
                if known and system["last"] - known["seen"] > 3:
                    known["seq"] = 0  # No single event may hide what the heartbeats go on showing.
                words = one.get("summary") or f"{one['check']} {one['name']}, since {one['since']}"
                self.learn(one, words, about, source)
        system["listed"] = listed
        calm = beat["status"] == "ok" or beat.get("calm")
        complete = len(beat["active"]) == beat["incidents"]
        for incident, known in self.incidents.items():
            if not known["open"] or known["system"] not in {"", *system["ids"]}:
                continue
            knows = known["watcher"] == source["watcher"] or system["last"] - system["since"] > SETTLED
            # An incident can go on as part of another one about the same.
            if listed & {incident, known["about"]}:
                known.update(source, seen=system["last"])
            # It is over if nothing is critical, or if a complete list lacks it. The last event may be newer.
            elif (calm or (complete and knows)) and system["last"] - known["seen"] > system["patience"]:
                self.close(incident)

    def learn(self, one: dict, words: str, about: tuple, source: dict) -> None:
        """Takes in an event, or an incident that heartbeats list."""
        if len(self.incidents) > 1_000:
            self.incidents = {incident: known for incident, known in self.incidents.items() if known["open"]}
        known = self.incidents.setdefault(one["incident"], {"seq": 0, "open": False})
        if one["seq"] < known["seq"]:
            return  # A later one came before.
        known.update(source, seq=one["seq"], about=about, seen=time.monotonic())
        if one["state"] == "resolved":
            self.close(one["incident"], words)
        elif "quorum_incident" in one:
            pass  # The page about the lost quorum covers it.
        elif one["state"] == "firing" and one["severity"] == "critical" and not known["open"]:
            known.update(open=True, words=words)
            say(f"PAGE     {words}")

    def close(self, incident: str, words: str = "") -> None:
        known = self.incidents.get(incident)
        if known and known["open"]:
            known["open"] = False
            say(f"all well {words or known['words'] + ': over'}")

    def hear(self, beat: dict, system: str, watcher: str) -> dict:
        """Returns what is known of the system that a heartbeat is about."""
        now, ids = time.monotonic(), {system, *beat.get("system_aliases", [])}
        patience = told = min(14_400, max(10, 4 * beat.get("interval_ms", 0) / 1_000))
        known = {"watcher": watcher, "since": now, "listed": set(), "lost": ("", 0)}
        # It may have had another id, or none because its watchers had not seen it yet.
        for name in [name for name, one in self.systems.items() if name == "" or ids & one["ids"]]:
            before = self.systems.pop(name)
            patience = min(patience, before.get("told", told))  # A longer one must be told twice.
            if before["quiet"]:
                say(f"all well metawatch is heard again {system}")
            if before["watcher"] == watcher and now - before["last"] <= before["patience"]:
                known = before
        known.update(ids=ids, last=now, patience=patience, told=told, quiet=False)
        self.systems[system] = known
        if len(self.systems) > 64:
            del self.systems[next(iter(self.systems))]  # It was heard longest ago.
        return known

    def look_for_quiet(self) -> None:
        """Pages if heartbeats are missing. To be called every second."""
        now = time.monotonic()
        for name, system in self.systems.items():
            # If we stood still ourselves, as on a suspended host, heartbeats may wait to be read.
            if now - self.looked > 3:
                system["last"] = now
            if now - system["last"] > system["patience"] and not system["quiet"]:
                system["quiet"] = True
                say(f"PAGE     metawatch is quiet: nobody watches {name}")
        self.looked = now


async def main(servers: list[str]) -> None:
    consumer, said = Consumer(), set()

    async def on_error(error: Exception) -> None:
        # Without a connection, the same error comes again and again.
        if type(error) not in said:
            print(f"{type(error).__name__}: {error}", file=sys.stderr)
        said.add(type(error))

    # The login is also for the servers that the first one tells of.
    first = urlsplit(servers[0])
    user, password = unquote(first.username or ""), unquote(first.password or "")
    login = {"user": user, "password": password} if password else {"token": user} if user else {}
    # With the default pings it would stay on a frozen server for minutes.
    client = await nats.connect(servers, ping_interval=1, max_reconnect_attempts=-1, error_cb=on_error, **login)
    await client.subscribe("metawatch.alert.>", cb=consumer.on_alert)
    await client.subscribe("metawatch.heartbeat", cb=consumer.on_heartbeat)
    await client.flush()
    say("listening")
    while True:
        await asyncio.sleep(1)
        consumer.look_for_quiet()


if __name__ == "__main__":
    given = sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:4222"
    asyncio.run(main([one if "://" in one else f"nats://{one}" for one in given.split(",") if one]))
