"""One NATS cluster in a namespace and on nodes of its own, with an application that writes."""

import asyncio
import base64
import contextlib
import functools
import itertools
import json
import os
import pathlib
import re
import signal
import time

import nats
import yaml
from kubelet import is_ready
from plane import until

CHART = os.environ.get("METAWATCH_NATS_CHART")
COMPONENT = "app.kubernetes.io/component"
SERVERS = ["nats-0", "nats-1", "nats-2"]
STREAMS = {"FILE": "file", "MEMORY": "memory"}
# The application writes five of these a second to each stream. A slow route carries a quarter of that.
MESSAGE_BYTES, SLOW_BYTES = 4_000, 10_000
# An election takes up to 9 s. A stream that takes no write for longer has no quorum in sync.
GAP_MAX = 10


class Site:
    def __init__(self, kubelet, name):
        self.kubelet, self.plane, self.name = kubelet, kubelet.plane, name
        kubelet.sites[name] = self
        self.number, self.folder, self.began = len(kubelet.sites), self.plane.folder / name, time.monotonic()
        self.folder.mkdir()
        (self.folder / "password").write_text("metawatch")
        self.urls = [f"nats://{self.host(server)}:4222" for server in SERVERS]
        self.processes, self.sidecars, self.started, self.proxies, self.writers = {}, {}, [], [], []
        self.crashing, self.cut_off, self.slow = set(), set(), set()
        self.acks = {stream: {} for stream in STREAMS}
        self.chart_accounts = self.reloader = None
        self.host_numbers = itertools.count(len(SERVERS) + 1)

    def note(self, text):
        with (self.folder / "story.log").open("a") as file:
            print(f"{time.monotonic() - self.began:6.1f} {text}", file=file)

    async def note_error(self, error):
        self.note(f"the application: {error!r}")

    def host(self, server):
        return f"127.{os.getpid() % 200 + 1}.{self.number}.{SERVERS.index(server) + 1}"

    def new_host(self):
        return f"127.{os.getpid() % 200 + 1}.{self.number}.{next(self.host_numbers)}"

    def server_command(self, server):
        """Each route leads through a proxy, and the advertised address leads to no way around it."""
        host, own = self.host(server), SERVERS.index(server)
        routes = [f"nats://{self.host(other)}:{7000 + own}" for other in SERVERS if other != server]
        config = {
            "server_name": server, "listen": f"{host}:4222", "http": f"{host}:8222",
            "lame_duck_grace_period": "10s", "lame_duck_duration": "30s",
            "jetstream": {"store_dir": str(self.folder / server), "max_mem": 1 << 28, "max_file": 1 << 30},
            "cluster": {
                "name": "nats", "listen": f"{host}:6222", "advertise": f"{host}:1", "no_advertise": True,
                "routes": routes,
            },
            "accounts": self.chart_accounts or {
                "SYS": {"users": [{"user": "metawatch", "password": "metawatch", "permissions": self.permissions}]},
                "APP": {"jetstream": True, "users": [{"user": "app", "password": "app"}]},
            },
            "system_account": "SYS",
        }
        # The server expands a variable only outside quotes.
        (self.folder / f"{server}.conf").write_text(re.sub(r'"(\$\w+)"', r"\1", json.dumps(config, indent=1)))
        return [os.environ["NATS_SERVER"], "--config", self.folder / f"{server}.conf"]

    async def follow_chart_accounts(self):
        """From now on, the servers have only the users in the chart's ConfigMap, and reload when those change."""

        async def reload():
            _, config_map = await self.plane.api("GET", f"/api/v1/namespaces/{self.name}/configmaps/nats-config")
            accounts = json.loads(re.sub(r": (\$\w+)", r': "\1"', config_map["data"]["nats.conf"]))["accounts"]
            if accounts != self.chart_accounts:
                self.note("the servers reload their accounts")
                self.chart_accounts = accounts
                for server in SERVERS:
                    self.server_command(server)
                    if self.processes[server].returncode is None:
                        self.processes[server].send_signal(signal.SIGHUP)

        async def keep_reloading():
            while True:
                await asyncio.sleep(1)
                await reload()

        await reload()
        self.reloader = asyncio.create_task(keep_reloading())

    async def secret_variables(self, container):
        """Returns the variables that a container takes from Secrets, except those whose Secret doesn't exist."""
        found = {}
        for variable in container.get("env", []):
            if source := variable.get("valueFrom", {}).get("secretKeyRef"):
                status, secret = await self.plane.api("GET", f"/api/v1/namespaces/{self.name}/secrets/{source['name']}")
                if status == 200:
                    found[variable["name"]] = base64.b64decode(secret["data"][source["key"]]).decode()
        return found

    async def route(self, source, target, reader, writer):
        async def carry(reader, writer, receiver):
            with contextlib.closing(writer):
                while data := await reader.read(SLOW_BYTES // 10 if receiver in self.slow else 1 << 16):
                    while {source, target} & self.cut_off:
                        await asyncio.sleep(0.1)
                    if receiver in self.slow:
                        await asyncio.sleep(len(data) / SLOW_BYTES * 2)
                    writer.write(data)
                    await writer.drain()

        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            back, forth = await asyncio.open_connection(self.host(target), 6222)
            await asyncio.gather(carry(reader, forth, target), carry(back, writer, source), return_exceptions=True)

    async def kubectl(self, *words, text=""):
        return await self.plane.run("kubectl", "--namespace", self.name, *words, text=text)

    async def helm(self, verb, *words, text=""):
        await self.plane.run("helm", verb, "nats", CHART, "--namespace", self.name, *words, text=text)

    async def example(self, name):
        return await self.plane.run(os.environ["METAWATCH"], "example", name)

    async def __aenter__(self):
        self.permissions = yaml.safe_load(await self.example("nats-values.yaml"))["metawatch"]["permissions"]
        for own, source in enumerate(SERVERS):
            for target in set(SERVERS) - {source}:
                route = functools.partial(self.route, source, target)
                self.proxies.append(await asyncio.start_server(route, self.host(target), 7000 + own))
        for node in (f"{self.name}-{letter}" for letter in "abcd"):
            room = {"cpu": "8", "memory": "8Gi", "pods": "20"}
            metadata = {"name": node, "labels": {"site": self.name, "kubernetes.io/hostname": node}}
            await self.plane.api("POST", "/api/v1/nodes", {"metadata": metadata, "status": {"capacity": room}})
        own_nodes = {"scheduler.alpha.kubernetes.io/node-selector": f"site={self.name}"}
        await self.plane.api("POST", "/api/v1/namespaces", {"metadata": {"name": self.name, "annotations": own_nodes}})
        if CHART:
            cluster = "config.cluster.enabled=true,config.jetstream.enabled=true"
            plain = "config.jetstream.fileStore.pvc.enabled=false,natsBox.enabled=false"
            await self.helm("install", "--set", f"{cluster},{plain}")
        else:
            await self.kubectl("apply", "--filename", pathlib.Path(__file__).with_name("nats.yaml"))
        await until("three ready servers", self.all_ready)
        self.client = await self.connect(self.urls)
        # A server without clients would leave lame duck mode at once.
        self.idle = [await self.connect([url]) for url in self.urls]
        for stream, storage in STREAMS.items():
            config = {"name": stream, "storage": storage, "num_replicas": 3}
            await until(stream, functools.partial(self.ask, f"$JS.API.STREAM.CREATE.{stream}", json.dumps(config)))
            self.writers.append(asyncio.create_task(self.write(stream)))
        return self

    async def __aexit__(self, *_):
        self.crashing |= {*SERVERS, *self.processes}
        for task in filter(None, (*self.writers, self.reloader)):
            task.cancel()
        for client in (self.client, *self.idle):
            await client.close()
        for process in self.processes.values():
            if process.returncode is None:
                process.kill()
        for kind in ("statefulsets", "deployments"):
            await self.plane.api("DELETE", f"/apis/apps/v1/namespaces/{self.name}/{kind}")
        for proxy in self.proxies:
            proxy.close()
        aborted = [log for log, process in self.started if process.returncode == -signal.SIGABRT]
        assert not aborted, f"a process has aborted, as it does at its memory limit: see {aborted}"

    async def connect(self, urls):
        return await nats.connect(
            urls, user="app", password="app", max_reconnect_attempts=-1, reconnect_time_wait=0.5,
            error_cb=self.note_error,
        )

    async def reconnect_without(self, server):
        urls = [url for name, url in zip(SERVERS, self.urls, strict=True) if name != server]
        self.idle.append(self.client)
        self.client = await self.connect(urls)

    async def ask(self, subject, payload):
        """Returns the reply, unless it is late or an error."""
        with contextlib.suppress(nats.errors.Error):
            reply = json.loads((await self.client.request(subject, payload.encode(), timeout=1)).data)
            return None if "error" in reply else reply

    async def follows(self, server):
        """Returns whether a server leads no stream, and otherwise has it step down."""
        for stream in STREAMS:
            info = await self.ask(f"$JS.API.STREAM.INFO.{stream}", "")
            leader = info and info["cluster"].get("leader")
            if leader == server:
                await self.ask(f"$JS.API.STREAM.LEADER.STEPDOWN.{stream}", "")
            if leader in (None, server):
                return False
        return True

    async def write(self, stream):
        while True:
            key = os.urandom(8).hex()
            # Random, so that the routes cannot compress it.
            if await self.ask(stream, key + os.urandom(MESSAGE_BYTES // 2).hex()):
                self.acks[stream][key] = time.monotonic()
            await asyncio.sleep(0.2)

    async def read(self, stream):
        """Returns a subscription to a whole stream, unless the meta group has no leader to create its consumer."""
        with contextlib.suppress(nats.js.errors.ServiceUnavailableError):
            return await self.client.jetstream().subscribe(stream, stream=stream, ordered_consumer=True)

    async def judge(self, since):
        """Returns the longest time since then without an ack, and how many acknowledged messages cannot be read."""
        now = time.monotonic()
        await until("acks", lambda: all(max(acks.values()) > now for acks in self.acks.values()))
        for writer in self.writers:
            writer.cancel()
        gap, lost = 0, 0
        for stream, acks in self.acks.items():
            times = [since, *(at for at in acks.values() if at > since)]
            gap = max(gap, *(later - earlier for earlier, later in itertools.pairwise(times)))
            reading = await until("a consumer", functools.partial(self.read, stream))
            missing, pending = set(acks), 1
            while pending:
                message = await reading.next_msg(timeout=30)
                missing.discard(message.data[:16].decode())
                pending = message.metadata.num_pending
            lost += len(missing)
        return gap, lost

    def pods(self, component="nats"):
        own = (pod for pod in self.kubelet.pods.values() if pod["metadata"]["namespace"] == self.name)
        fit = (pod for pod in own if pod["metadata"].get("labels", {}).get(COMPONENT) == component)
        return {pod["metadata"]["name"]: pod for pod in fit}

    def uids(self):
        return {name: pod["metadata"]["uid"] for name, pod in self.pods().items()}

    def all_ready(self):
        return sum(map(is_ready, self.pods().values())) == len(SERVERS)

    def gate_is_open(self):
        return any(map(is_ready, self.pods("metawatch-gate").values()))

    async def may_evict(self, server):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": server}}
        path = f"/api/v1/namespaces/{self.name}/pods/{server}/eviction?dryRun=All"
        status, answer = await self.plane.api("POST", path, eviction)
        assert status in (201, 429), answer
        return status == 201

    async def install_watchers(self):
        watchers = (await self.example("deployment.yaml")).replace("<a unique name>", self.name)
        await self.kubectl("apply", "--filename", "-", text=watchers)

    async def install_guard(self):
        await self.kubectl("label", "namespace", self.name, "metawatch-guard=on")
        await self.kubectl("apply", "--filename", "-", text=await self.example("guard-gate.yaml"))
        values = await self.example("guard-values.yaml")
        if CHART:
            await self.helm("upgrade", "--reuse-values", "--values", "-", text=values)
        else:
            patch = json.dumps([{"op": "add", "path": "/spec", "value": yaml.safe_load(values)["metawatchGuard"]["budget"]}])
            await self.kubectl("patch", "poddisruptionbudget", "nats", "--type=json", "--patch", patch)
        await until("an open gate", self.gate_is_open)

    async def remove_guard(self):
        await self.kubectl("delete", "deployment", "metawatch-gate")
        await self.kubectl("label", "namespace", self.name, "metawatch-guard-")
        if CHART:
            await self.helm("upgrade", "--reuse-values", "--set", "podDisruptionBudget.addMetawatch.$tplYamlSpread=")
        else:
            await self.kubectl("delete", "poddisruptionbudget", "nats")
            await self.kubectl("apply", "--filename", pathlib.Path(__file__).with_name("nats.yaml"))

    async def begin_rollout(self):
        self.note("a rollout begins")
        if CHART:
            await self.helm("upgrade", "--reuse-values", "--set", "container.env.CHANGED=yes")
        else:
            await self.kubectl("rollout", "restart", "statefulset", "nats")

    async def rollout(self):
        old = set(self.uids().values())
        await self.begin_rollout()
        # The controller's backoff alone can take 1,000 seconds (client-go, DefaultTypedControllerRateLimiter).
        await until("the rollout", lambda: self.all_ready() and old.isdisjoint(self.uids().values()), 1300)

    async def drain(self, server="nats-2"):
        self.note(f"the drain of {server} begins")
        await self.kubectl("drain", self.pods()[server]["spec"]["nodeName"], "--delete-emptydir-data", "--timeout=600s")

    def break_server(self, server, fault):
        self.note(f"{server} is {fault}")
        {"crashing": self.crashing, "cut off": self.cut_off, "lagging": self.slow}[fault].add(server)
        if fault == "crashing":
            self.processes[server].kill()

    def mend(self):
        self.note("the fault ends")
        for faulty in (self.crashing, self.cut_off, self.slow):
            faulty.clear()
