"""A real control plane on loopback: etcd, the API server, the controllers and the scheduler."""

import asyncio
import ctypes
import json
import os
import secrets
import signal
import socket
import ssl
import subprocess
import time

import aiohttp

CONTROLLERS = (
    "statefulset,deployment,replicaset,disruption,endpointslice,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection"
)
PR_SET_PDEATHSIG = 1


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


def dies_with_us():
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


async def spawn(words, log, env=None):
    with log.open("ab") as file:
        return await asyncio.create_subprocess_exec(
            *map(str, words), stdout=file, stderr=file, env=env, preexec_fn=dies_with_us
        )


async def until(what, condition, limit=240):
    """Returns the first true result of a condition, which may have to be awaited."""
    deadline = time.monotonic() + limit
    while True:
        result = condition()
        if result := await result if asyncio.iscoroutine(result) else result:
            return result
        assert time.monotonic() < deadline, f"not within {limit} s: {what}"
        await asyncio.sleep(0.25)


class Plane:
    def __init__(self, folder):
        self.folder = folder
        self.port, self.token = free_port(), secrets.token_hex(16)
        self.url = f"https://127.0.0.1:{self.port}"
        self.config, self.authority = folder / "kubeconfig", folder / "certs/apiserver.crt"
        self.processes = []

    async def launch(self, *words):
        self.processes.append(await spawn(words, self.folder / f"{words[0]}.log"))

    async def start(self):
        key, tokens = self.folder / "accounts.key", self.folder / "tokens"
        await self.run("openssl", "genrsa", "-out", key, "2048")
        tokens.write_text(f"{self.token},admin,admin,system:masters\n")
        config = {
            "clusters": [{"name": "c", "cluster": {"server": self.url, "certificate-authority": str(self.authority)}}],
            "users": [{"name": "admin", "user": {"token": self.token}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "admin"}}],
        }
        self.config.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", "current-context": "c", **config}))
        self.config.chmod(0o600)
        etcd, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        await self.launch(
            "etcd", f"--data-dir={self.folder}/etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}",
            f"--listen-peer-urls={peer}",
        )
        await self.launch(
            "kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            f"--secure-port={self.port}", f"--cert-dir={self.authority.parent}", f"--token-auth-file={tokens}",
            "--authorization-mode=RBAC", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16",
            f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}",
            f"--service-account-issuer={self.url}", "--enable-admission-plugins=PodNodeSelector",
            "--disable-admission-plugins=TaintNodesByCondition",
        )
        await until("a certificate", lambda: self.authority.with_suffix(".key").exists())
        self.http = aiohttp.ClientSession(
            self.url,
            headers={"Authorization": f"Bearer {self.token}"},
            connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=self.authority)),
            timeout=aiohttp.ClientTimeout(),
            read_bufsize=1 << 20,
        )
        await until("the API server", self.is_ready)
        common = (f"--kubeconfig={self.config}", "--leader-elect=false", "--secure-port=0")
        await self.launch(
            "kube-controller-manager", *common, f"--controllers={CONTROLLERS}", "--use-service-account-credentials"
        )
        await self.launch("kube-scheduler", *common)

    async def is_ready(self):
        try:
            async with self.http.get("/readyz") as answer:
                return answer.status == 200
        except aiohttp.ClientError:
            return False

    async def stop(self):
        for process in reversed(self.processes):
            if process.returncode is None:
                process.kill()
                await process.wait()
        await self.http.close()

    async def api(self, method, path, body=None):
        """Returns the status and the body of the answer."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        data = json.dumps(body) if body else None
        async with self.http.request(method, path, data=data, headers={"Content-Type": kind}) as answer:
            return answer.status, await answer.json()

    async def run(self, *words, text=""):
        """Runs a program that must succeed, and returns its output. It knows no cluster but this one."""
        env = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "KUBECONFIG": str(self.config)}
        process = await asyncio.create_subprocess_exec(
            *map(str, words), stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=env,
            preexec_fn=dies_with_us,
        )
        out, error = await process.communicate(text.encode())
        assert process.returncode == 0, f"{words}: {out.decode()}{error.decode()}"
        return out.decode()
