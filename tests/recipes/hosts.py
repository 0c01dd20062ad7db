"""Three hosts in network namespaces, each with a private and a public address, and a pager for their forwarders."""

import json
import subprocess
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

HOSTS = (1, 2, 3)
NETWORKS = {"private": "10.0.0", "public": "192.0.2"}


def shell(script: str) -> str:
    return subprocess.run(["sh", "-ec", script], check=True, text=True, stdout=subprocess.PIPE).stdout


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 120
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.5)


class Hosts:
    """Needs network, mount and PID namespaces of its own, whose end removes all that it has made."""

    def __init__(self, metawatch: Path, nats_server: Path) -> None:
        self.metawatch, self.nats_server = metawatch, nats_server
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.events: list[dict[str, Any]] = []
        self.urls = ",".join(f"10.0.0.{host}:4222" for host in HOSTS)
        shell("mount -t tmpfs none /run; ip link set lo up")
        for host in HOSTS:
            shell(f"ip netns add h{host}; ip -n h{host} link set lo up")
        for name, net in NETWORKS.items():
            shell(f"ip link add {name} up type bridge; ip address add {net}.254/24 dev {name}")
            for host in HOSTS:
                shell(f"""ip link add {name}{host} up master {name} type veth peer name {name} netns h{host}
                    ip -n h{host} address add {net}.{host}/24 dev {name}; ip -n h{host} link set {name} up""")
        events = self.events

        class Pager(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                events.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response_only(204)
                self.end_headers()

        threading.Thread(target=ThreadingHTTPServer(("192.0.2.254", 5001), Pager).serve_forever, daemon=True).start()

    def start(self, name: str, command: str) -> None:
        """Starts or restarts a process, on the host that the last digit of its name gives."""
        self.stop(name)
        with Path(f"{name}.log").open("a") as log:
            words = ["ip", "netns", "exec", f"h{name[-1]}", *command.split()]
            self.processes[name] = subprocess.Popen(words, stdout=log, stderr=log)

    def stop(self, name: str) -> None:
        if process := self.processes.pop(name, None):
            process.terminate()
            process.wait()

    def boot(self, name: str) -> None:
        self.start(name, f"{self.nats_server} -c {name}.conf")

    def configure(self, logins: str) -> None:
        """Starts or reloads the three servers with these logins."""
        routes = [f"nats://10.0.0.{host}:6222" for host in HOSTS]
        for host in HOSTS:
            name = f"s{host}"
            Path(f"{name}.conf").write_text(
                f'server_name: {name}\nlisten: "10.0.0.{host}:4222"\njetstream {{ store_dir: {name} }}\n'
                f'cluster {{ name: c1, listen: "10.0.0.{host}:6222", routes: {routes} }}\n{logins}\n'
            )
            (self.reload if name in self.processes else self.boot)(name)

    def reload(self, name: str) -> None:
        log = Path(f"{name}.log")
        before = len(log.read_text())
        shell(f"kill -HUP {self.processes[name].pid}")
        wait_until(f"the reload of {name}", lambda: "Reloaded server configuration" in log.read_text()[before:])

    def ask(self, command: str) -> str:
        words = [str(self.metawatch), *command.split(), "--server", self.urls]
        return subprocess.run(words, check=False, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout

    def watch(self, login: str) -> None:
        """Starts or restarts the watcher and the forwarder with this login, on one host after another."""
        for host in HOSTS:
            wait_until("healthy servers", lambda: self.ask(f"check {login}").startswith("OK"))
            flags = f"--server {self.urls} {login} --state"
            self.start(f"w{host}", f"{self.metawatch} run {flags} w{host}.state --system prod --planned-grace 5m")
            self.start(f"f{host}", f"{self.metawatch} forward {flags} f{host}.state --webhook http://192.0.2.254:5001/")
            time.sleep(3)

    def pages(self) -> set[str]:
        return {it["summary"] for it in self.events if (it["severity"], it["state"]) == ("critical", "firing")}

    def expect_no_page(self, what: str) -> None:
        # A forwarder waits up to 20 s for a heartbeat.
        time.sleep(25)
        summaries = sorted({event["summary"] for event in self.events})
        print(f"{what}: {len(self.pages())} pages; all events: {summaries}", flush=True)
        assert not self.pages(), what
        self.events.clear()

    def expect_page_for_crash(self) -> None:
        """Shows that the pager was not silent because the setup is broken."""
        self.processes["s3"].kill()
        wait_until("the page about s3", lambda: any("s3" in page for page in self.pages()))
        print(f"a crash: {sorted(self.pages())}", flush=True)
