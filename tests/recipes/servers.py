"""Real servers on loopback, and the commands that an operator runs against them."""

import asyncio
import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

TIMEOUT = 120
MAX_FILE = 100_000_000
# Each trial has its own loopback address, so that trials side by side cannot take each other's ports.
HOST = socket.inet_ntoa((127 << 24 | os.getpid()).to_bytes(4, "big"))
# The kernel can offer a port again until its server has started.
RESERVED_PORTS: set[int] = set()

CONFIGURATION = """
server_name: {server_name}
server_tags: [{name}]
listen: "{host}:{port}"
pid_file: "{folder}/{name}.pid"
lame_duck_grace_period: 1s
lame_duck_duration: 30s
jetstream {{ store_dir: "{folder}/{name}", {limits}{domain} }}
{cluster}
{accounts}
"""
ACCOUNTS = f"""
accounts {{
  APP {{ jetstream {{ max_file: {MAX_FILE} }}, users: [ {{ user: app, password: app }} ] }}
  SYS {{ users: [ {{ user: admin, password: admin }} ] }}
}}
system_account: SYS
"""
OPERATOR_SETUP = f"""
nsc add operator --alg ed25519 --sys --name trial &&
nsc add account APP &&
nsc edit account APP --js-disk-storage {MAX_FILE} --js-mem-storage -1 &&
nsc add user --account APP app && nsc generate creds --account APP --name app --output-file app.creds &&
nsc add user --account SYS admin && nsc generate creds --account SYS --name admin --output-file admin.creds &&
nsc generate config --nats-resolver --sys-account SYS --config-file operator.conf
"""


class Failed(Exception):
    """A step of a recipe has failed, or a condition did not come true in time."""


async def until(what: str, condition: Callable[[], Awaitable[bool]], seconds: float = TIMEOUT) -> None:
    deadline = time.monotonic() + seconds
    while not await condition():
        if time.monotonic() > deadline:
            raise Failed(f"not within {seconds} s: {what}")
        await asyncio.sleep(0.5)


def version_of(binary: Path) -> str:
    output = subprocess.run([binary, "--version"], capture_output=True, text=True, check=True).stdout
    return output.split()[-1].removeprefix("v")


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind((HOST, 0))
        port = int(listener.getsockname()[1])
    if port in RESERVED_PORTS:
        return free_port()
    RESERVED_PORTS.add(port)
    return port


def group(name: str) -> int:
    """Returns the group ID by which a firewall rule recognizes a server's connections, if `has_groups` is set."""
    return 60_000 + int(name[1:])


class Servers:
    """s1 to s3 form the cluster. s4 and s5 can join it."""

    def __init__(
        self, binary: Path, folder: Path, routes: tuple[str, ...], domain: str = "", hub: Servers | None = None
    ) -> None:
        self.binary, self.folder, self.routes, self.domain, self.hub = binary, folder, routes, domain, hub
        self.leaf_port = free_port()
        self.ports = {name: (free_port(), free_port()) for name in ("s1", "s2", "s3", "s4", "s5")}
        self.urls = [f"nats://{HOST}:{port}" for port, _ in self.ports.values()]
        self.processes: dict[str, asyncio.subprocess.Process] = {}
        self.accounts = ACCOUNTS
        self.has_operator = False
        self.has_groups = False
        self.limits = {"max_memory_store": "256M", "max_file_store": "1G"}

    async def create_operator(self) -> None:
        """Switches to operator mode. Only SYS is preloaded, so APP exists once it has been pushed."""
        await self.run(OPERATOR_SETUP)
        self.accounts = (self.folder / "operator.conf").read_text()
        self.has_operator = True

    async def push_accounts(self) -> None:
        await self.insist(f"nsc push --all --account-jwt-server-url {self.urls[0]}")

    def resolver(self, name: str) -> Path:
        """The account JWTs share a volume with the store, so a server that loses one loses both."""
        return self.store(name) / "jwt"

    def store(self, name: str) -> Path:
        return self.folder / name

    def configuration(self, name: str, server_name: str, cluster: str) -> str:
        port = self.ports[name][0]
        return CONFIGURATION.format(
            name=name, server_name=server_name, folder=self.folder, host=HOST, port=port, cluster=cluster,
            accounts=self.accounts.replace("./jwt", str(self.resolver(name))),
            limits=", ".join(f"{key}: {value}" for key, value in self.limits.items()),
            domain=self.domain and f", domain: {self.domain}",
        ) + self.leaf_nodes(name)

    def leaf_nodes(self, name: str) -> str:
        """A leaf domain shares the system account through the hub's s1."""
        if self.hub:
            url = f"nats://admin:admin@{HOST}:{self.hub.leaf_port}"
            return f'leafnodes {{ remotes: [ {{ url: "{url}", account: SYS }} ] }}'
        return f'leafnodes {{ listen: "{HOST}:{self.leaf_port}" }}' if self.domain and name == "s1" else ""

    def configure(self, name: str, server_name: str | None = None, is_standalone: bool = False) -> Path:
        routes = ", ".join(f'"nats://{HOST}:{self.ports[other][1]}"' for other in self.routes)
        route, cluster = f"{HOST}:{self.ports[name][1]}", "edge" if self.hub else "trial"
        block = f'cluster {{ name: {cluster}, listen: "{route}", advertise: "{route}", routes: [{routes}] }}'
        file = self.folder / f"{name}.conf"
        file.write_text(self.configuration(name, server_name or name, "" if is_standalone else block))
        return file

    def reload_routes(self, routes: tuple[str, ...]) -> None:
        self.routes = routes
        for name in self.processes.keys() & self.ports.keys():
            self.configure(name)
            self.processes[name].send_signal(signal.SIGHUP)

    def disable_jetstream(self, name: str) -> None:
        """Reloads a server without its `jetstream` block, which it has again at its next start."""
        file = self.configure(name)
        file.write_text(re.sub(r"(?m)^jetstream .*$", "", file.read_text()))
        self.processes[name].send_signal(signal.SIGHUP)

    def enable_jetstream(self, name: str) -> None:
        self.configure(name)
        self.processes[name].send_signal(signal.SIGHUP)

    async def start(self, name: str, server_name: str | None = None, is_standalone: bool = False) -> None:
        file, log = self.configure(name, server_name, is_standalone), self.folder / f"{name}.log"
        self.processes[name] = await asyncio.create_subprocess_exec(
            self.binary, "-c", file, "-l", log, group=group(name) if self.has_groups else None
        )

    async def stop(self, name: str, how: signal.Signals = signal.SIGUSR2) -> None:
        process = self.processes.pop(name)
        if process.returncode is None:
            process.send_signal(how)
        await process.wait()

    async def supervise(self, name: str) -> None:
        """Starts a server again when it has exited, as a service manager does."""
        await self.processes[name].wait()
        await self.start(name)

    async def watch(self) -> None:
        with (self.folder / "watcher.log").open("a") as log:
            self.processes["watcher"] = await asyncio.create_subprocess_exec(
                "metawatch", "run", env=self.environment("admin"), stdout=log, stderr=log
            )

    async def close(self) -> None:
        for name in list(self.processes):
            await self.stop(name, signal.SIGKILL)

    def environment(self, user: str) -> dict[str, str]:
        login = {"NATS_USER": user, "NATS_PASSWORD": user}
        if self.has_operator:
            login = {"NATS_CREDS": str(self.folder / f"{user}.creds")}
        return {"PATH": os.environ["PATH"], "HOME": str(self.folder), "NATS_URL": ",".join(self.urls), **login}

    async def attempt(self, command: str, user: str = "admin") -> tuple[bool, str]:
        """Runs a shell command, and returns whether it succeeded and what it printed."""
        process = await asyncio.create_subprocess_shell(
            command,
            env=self.environment(user),
            cwd=self.folder,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output = (await process.communicate())[0].decode()
        with (self.folder / "commands.log").open("a") as log:
            log.write(f"{time.strftime('%X')} $ {command}\n{output}exit {process.returncode}\n")
        return process.returncode == 0, output

    async def run(self, command: str, user: str = "admin") -> str:
        succeeded, output = await self.attempt(command, user)
        if not succeeded:
            raise Failed(f"$ {command}\n{output}")
        return output

    async def insist(self, command: str, user: str = "app") -> None:
        """Repeats a command until it succeeds, as an operator does during an election."""

        async def succeeds() -> bool:
            return (await self.attempt(command, user))[0]

        await until(command, succeeds)
