"""The one stand-in: it runs real processes for scheduled pods, and reports the probes that their specs name."""

import asyncio
import json
import os
import re
import signal
import time

import aiohttp
from plane import spawn


def is_ready(pod):
    conditions = pod["status"].get("conditions", [])
    serves = any(it["type"] == "Ready" and it["status"] == "True" for it in conditions)
    return serves and "deletionTimestamp" not in pod["metadata"]


class Kubelet:
    def __init__(self, plane):
        self.plane, self.sites, self.pods, self.running, self.claims = plane, {}, {}, {}, {}

    async def provision(self):
        """Creates a volume for each new claim of a site, as a storage driver would. Kubernetes then binds the two."""
        path = "/api/v1/persistentvolumeclaims?watch=1&resourceVersion=0&timeoutSeconds=86400"
        async with self.plane.http.get(path) as changes:
            async for change in (json.loads(line) async for line in changes.content):
                own, spec = change["object"]["metadata"], change["object"]["spec"]
                if change["type"] == "ADDED" and own["namespace"] in self.sites and "volumeName" not in spec:
                    directory = self.sites[own["namespace"]].folder / "volumes" / own["uid"]
                    self.claims[own["namespace"], own["name"]] = directory
                    volume = {
                        "accessModes": spec["accessModes"], "capacity": spec["resources"]["requests"],
                        "hostPath": {"path": str(directory)},
                        "claimRef": {key: own[key] for key in ("namespace", "name", "uid")},
                    }
                    body = {"metadata": {"name": own["uid"]}, "spec": volume}
                    status, answer = await self.plane.api("POST", "/api/v1/persistentvolumes", body)
                    assert status == 201, answer

    async def watch(self):
        async with aiohttp.ClientSession() as self.http, asyncio.TaskGroup() as tasks:
            tasks.create_task(self.provision())
            async with self.plane.http.get("/api/v1/pods?watch=1&resourceVersion=0&timeoutSeconds=86400") as changes:
                async for line in changes.content:
                    change = json.loads(line)
                    assert change["type"] != "ERROR", change
                    pod, uid = change["object"], change["object"]["metadata"]["uid"]
                    self.pods[uid] = pod
                    if uid not in self.running and pod["spec"].get("nodeName"):
                        self.running[uid] = Pod(self, pod)
                        tasks.create_task(self.running[uid].live())
                    if uid in self.running and "deletionTimestamp" in pod["metadata"]:
                        self.running[uid].deleted.set()
                    if change["type"] == "DELETED":
                        del self.pods[uid]
            raise AssertionError("the watch of the pods has ended")


class Pod:
    """Runs the first container of a pod, and a watcher if the pod has that sidecar."""

    def __init__(self, kubelet, pod):
        self.kubelet, self.spec, self.container = kubelet, pod["spec"], pod["spec"]["containers"][0]
        namespace, self.name, self.uid = (pod["metadata"][it] for it in ("namespace", "name", "uid"))
        self.site, self.path = kubelet.sites[namespace], f"/api/v1/namespaces/{namespace}/pods/{self.name}"
        self.is_server, self.log = self.container["name"] == "nats", self.site.folder / f"{self.name}.log"
        self.deleted, self.process = asyncio.Event(), None
        self.listen = f"{self.site.new_host()}:7778"

    async def live(self):
        container = asyncio.create_task(self.keep_running())
        sidecar = self.site.sidecars[self.name] = await self.start_sidecar()
        try:
            await self.deleted.wait()
        finally:
            container.cancel()
            if sidecar and sidecar.returncode is None:
                sidecar.terminate()
        if self.process and self.process.returncode is None:
            # The chart's preStop hook starts lame duck mode, in which the SIGTERM after it has no effect.
            self.process.send_signal(signal.SIGUSR2 if self.is_server else signal.SIGTERM)
            try:
                await asyncio.wait_for(self.process.wait(), self.spec["terminationGracePeriodSeconds"])
            except TimeoutError:
                self.process.kill()
                await self.process.wait()
        await self.kubelet.plane.api("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    async def start(self, container, words, log, variables):
        """Starts a process under its container's memory limit. A failed allocation aborts it, which fails the test."""
        if limit := container.get("resources", {}).get("limits", {}).get("memory"):
            words = ["prlimit", f"--data={int(limit.removesuffix('Mi')) << 20}", *words]
        process = await spawn(words, log, variables)
        self.site.started.append((log, process))
        return process

    async def start_sidecar(self):
        for container in self.spec["containers"][1:]:
            if container["name"] == "metawatch":
                words, log = [os.environ["METAWATCH"], *container["args"]], self.log.with_suffix(".sidecar.log")
                return await self.start(container, words, log, self.variables(container))
        return None

    async def keep_running(self):
        while True:
            await self.report(False)
            if self.name not in self.site.crashing:
                variables = self.variables(self.container) | await self.site.secret_variables(self.container)
                server = self.is_server and self.site.server_command(self.name)
                words = server or self.container.get("command") or [os.environ["METAWATCH"], *self.container["args"]]
                self.process = await self.start(self.container, words, self.log, variables)
                self.site.processes[self.name] = self.process
                probing = asyncio.create_task(self.probe())
                try:
                    await self.process.wait()
                finally:
                    probing.cancel()
                await self.report(False)
            await asyncio.sleep(2)

    def variables(self, container):
        """Puts addresses in place of the service's name, and folders in place of the volumes."""
        own = {it["name"]: it["value"] for it in container.get("env", []) if "value" in it}
        for name, value in own.items():
            value = re.sub("nats://nats(-headless)?:4222", ",".join(self.site.urls), value)
            if self.is_server:
                value = value.replace("//127.0.0.1:", f"//{self.site.host(self.name)}:")
            own[name] = value.replace("/etc/metawatch", str(self.site.folder))
        for name in own.keys() & {"METAWATCH_STATE", "METAWATCH_FORWARD_STATE"}:
            mount_path, file = os.path.split(own[name])
            own[name] = str(self.directory(container, mount_path) / file)
        if "METAWATCH_LISTEN" in own:
            own |= {"METAWATCH_LISTEN": self.listen, "METAWATCH_CONNECTION_NAME": self.name}
        return own

    def directory(self, container, mount_path):
        """Returns the directory of a volume, which only this pod has unless it comes from a claim."""
        name = next(it["name"] for it in container["volumeMounts"] if it["mountPath"] == mount_path)
        claim = next(it for it in self.spec["volumes"] if it["name"] == name).get("persistentVolumeClaim")
        return self.kubelet.claims[self.site.name, claim["claimName"]] if claim else self.site.folder / "volumes" / self.uid

    async def probe(self):
        began, startup = time.monotonic(), self.container.get("startupProbe")
        readiness = self.container.get("readinessProbe", {})
        if not readiness:
            return await self.report(True)
        if startup:
            await asyncio.sleep(startup["initialDelaySeconds"])
            while not await self.passes(startup):
                await asyncio.sleep(startup["periodSeconds"])
        await asyncio.sleep(began + readiness.get("initialDelaySeconds", 0) - time.monotonic())
        ready, failures = False, 0
        while True:
            began = time.monotonic()
            failures = 0 if await self.passes(readiness) else failures + 1
            if (not ready and failures == 0) or (ready and failures >= readiness["failureThreshold"]):
                ready = not ready
                await self.report(ready)
            await asyncio.sleep(began + readiness["periodSeconds"] - time.monotonic())

    async def passes(self, probe):
        try:
            async with asyncio.timeout(probe["timeoutSeconds"]):
                if "httpGet" in probe:
                    address = f"{self.site.host(self.name)}:8222" if self.is_server else self.listen
                    url = f"http://{address}{probe['httpGet']['path']}"
                    async with self.kubelet.http.get(url) as answer:
                        return answer.status == 200
                words = [os.environ["METAWATCH"], *probe["exec"]["command"][1:]]
                process = await self.start(self.container, words, self.log, self.variables(self.container))
                try:
                    return await process.wait() == 0
                finally:
                    if process.returncode is None:
                        process.kill()
        except (TimeoutError, aiohttp.ClientError):
            return False

    async def report(self, ready):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
        # The API refuses loopback addresses in a service. This one is for documentation, and nothing connects to it.
        address = f"192.0.2.{int(self.name[-1]) + 1 if self.is_server else 99}"
        status = {"phase": "Running", "conditions": [condition], "podIP": address}
        self.site.note(f"{self.name} on {self.spec['nodeName']} is {'ready' if ready else 'not ready'}")
        await self.kubelet.plane.api("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status})
