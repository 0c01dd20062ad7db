"""The world of the booted machine: its own server, two servers on other hosts, a pager, and an operator with the manual."""

import http.server
import json
import os
import pathlib
import re
import shlex
import shutil
import subprocess
import threading

from machine import until

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
HOSTS = {"s1": "127.0.0.1", "s2": "127.0.0.2", "s3": "127.0.0.3"}
SERVERS = ",".join(f"nats://{host}:4222" for host in HOSTS.values())
PAGER = "http://127.0.0.9:5001/"
# While the file `late` exists, the server does not start.
SERVER_UNIT = """[Service]
ExecStart=/bin/sh -c 'while [ -e /etc/nats/late ]; do sleep 1; done; exec /opt/nats-server -c /etc/nats/s1.conf'
[Install]
WantedBy=multi-user.target
"""


def server_config(name, store):
    """The user metawatch has the shipped permissions."""
    accounts = re.sub(r"\$\w+_PASSWORD", "secret", (REPOSITORY / "examples/deploy/user.conf").read_text())
    routes = ", ".join(f"nats://{host}:6222" for host in HOSTS.values())
    return f"""server_name: {name}
listen: {HOSTS[name]}:4222
jetstream {{ store_dir: "{store}" }}
cluster {{ name: prod, listen: {HOSTS[name]}:6222, routes: [{routes}] }}
{accounts}"""


def commands(heading, document="docs/install.md"):
    """Returns the blocks of commands under a heading of the manual."""
    section = (REPOSITORY / document).read_text().split(f"# {heading}\n")[1].split("\n#")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


class Site:
    def __init__(self, machine, folder, release):
        self.machine, self.folder, self.servers, self.posts = machine, folder, {}, []
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        posts = self.posts

        class Pager(http.server.BaseHTTPRequestHandler):
            def do_POST(self):
                posts.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                self.send_response(204)
                self.end_headers()

            def log_message(self, *_):
                pass

        pager = http.server.ThreadingHTTPServer(("127.0.0.9", 5001), Pager)
        threading.Thread(target=pager.serve_forever, daemon=True).start()
        shutil.copy(os.environ["NATS_SERVER"], machine.file("/opt/nats-server"))
        machine.write("/etc/nats/s1.conf", server_config("s1", "/var/lib/nats"))
        machine.write("/etc/systemd/system/nats-server.service", SERVER_UNIT)
        machine.write("/etc/sudoers.d/ops", "ops ALL=(ALL) NOPASSWD: ALL\n", 0o440)
        machine.write("/etc/hostname", "nats-1\n")
        machine.write("/etc/hosts", "127.0.0.1 localhost nats-1\n")
        shutil.copytree(release, machine.file("/srv/release"))

    def start(self):
        for name in ("s2", "s3"):
            self.start_server(name)
        self.machine.boot()
        self.machine.run("useradd --create-home ops; chown -R ops /srv/release; systemctl enable --now nats-server")
        until("a meta leader", lambda: "metadata leader" in (self.folder / "s2.log").read_text().lower())

    def stop(self):
        for name in list(self.servers):
            self.crash_server(name)
        self.machine.power_off()

    def start_server(self, name):
        config = self.folder / f"{name}.conf"
        config.write_text(server_config(name, self.folder / name))
        with (self.folder / f"{name}.log").open("ab") as log:
            self.servers[name] = subprocess.Popen([os.environ["NATS_SERVER"], "-c", config], stdout=log, stderr=log)

    def crash_server(self, name):
        server = self.servers.pop(name)
        server.kill()
        server.wait()

    def type(self, block):
        """Runs commands of the manual as the operator, in the folder of the release."""
        script = f"cd /srv/release; export SUDO_EDITOR=/opt/editor\n{block}"
        return self.machine.run(f"runuser -u ops -- bash -ec {shlex.quote(script)}")

    def will_edit(self, **variables):
        """Makes the operator's editor fill in these lines of the environment file."""
        edits = (f"-e 's|^#\\?METAWATCH_{name}=.*|METAWATCH_{name}={value}|'" for name, value in variables.items())
        self.machine.write("/opt/editor", f'#!/bin/sh\nsed -i {" ".join(edits)} "$@"\n', 0o755)

    def post(self, what, since, **fields):
        """Waits for a post to the pager that has these fields."""
        fits = lambda post: all(post.get(name) == value for name, value in fields.items())
        return until(what, lambda: next(filter(fits, self.posts[since:]), None))

    def pages(self, since):
        return [post for post in self.posts[since:] if post.get("severity") == "critical" and post["state"] == "firing"]
