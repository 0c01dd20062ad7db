"""Tries a recipe about logins on three hosts. It fails if that pages anybody, or if a crash afterwards does not.

Needs user namespaces, ip, ss, nft and openssl, and nsc for credentials. Each recipe takes 1 to 4 minutes.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path

from hosts import HOSTS, Hosts, shell, wait_until

BLOCKS = (Path(__file__).resolve().parents[2] / "docs/permissions.md").read_text().split("```")
LOGIN = "--user metawatch --password change-me"


def accounts(*users: str) -> str:
    return f"accounts {{ $SYS {{ users: [ {', '.join(users)} ] }} }}"


def checks(hosts: Hosts) -> None:
    """The manual's checks must notice a login that only the edited server refuses."""
    block = next(block for block in BLOCKS if "journalctl" in block).replace("HOST", "10.0.0.1")
    commands = [line.removeprefix("metawatch") for line in block.splitlines() if "--user" in line]
    users = accounts("{ user: admin, password: other }", "{ user: metawatch, password: change-me }")
    hosts.configure("authorization { users: [ { user: app, password: secret } ] }\n" + users)
    wait_until("healthy servers", lambda: hosts.ask(f"check {LOGIN}").startswith("OK"))
    sound = Path("s1.conf").read_text()
    for user in ("app", "admin", "metawatch", "nobody"):
        Path("s1.conf").write_text(sound.replace(f"user: {user}", "user: mistake"))
        hosts.reload("s1")
        passed = [shell(f"{hosts.metawatch}{it} || true").lower().startswith("ok") for it in commands]
        print(f"{user} is locked out, and these checks pass: {passed}", flush=True)
        assert passed == [user != it for it in ("app", "admin", "metawatch")]
    hosts.watch(LOGIN)


def password(hosts: Hosts) -> None:
    old, new = "{ user: metawatch, password: change-me }", "{ user: metawatch-2, password: new }"
    hosts.configure(accounts(old))
    hosts.watch(LOGIN)
    hosts.configure(accounts(old, new))
    hosts.watch("--user metawatch-2 --password new")
    hosts.configure(accounts(new))
    assert "rejected" in hosts.ask(f"check {LOGIN}")
    hosts.expect_no_page("a new password")


def credentials(hosts: Hosts) -> None:
    recipe = next(block for block in BLOCKS if block.startswith("sh\nnsc add user")).removeprefix("sh\n")
    shell(f"nsc add operator --alg ed25519 --sys --name O\n{recipe}")
    operator = shell("nsc generate config --nats-resolver --sys-account SYS")
    hosts.configure(operator.replace("'./jwt'", "$server_name"))
    hosts.watch("--creds nats.creds")
    shell(recipe.replace("--name metawatch", "--name metawatch-2").replace("nats.creds", "new.creds"))
    hosts.watch("--creds new.creds")
    shell("nsc revocations add-user --account SYS --name metawatch; nsc push --account SYS -u nats://10.0.0.1:4222")
    assert "rejected" in hosts.ask("check --creds nats.creds")
    hosts.expect_no_page("new credentials")


def certificates(hosts: Hosts) -> None:
    def issue(name: str, ca: str = "", names: str = "DNS:metawatch") -> str:
        signed = f"-CA {ca}.crt -CAkey {ca}.key -addext basicConstraints=CA:FALSE -addext subjectAltName={names}"
        shell(f"""openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
            -keyout {name}.key -out {name}.crt {signed if ca else ""} 2>>openssl.log""")
        return f"--tlsca trusted.crt --tlscert {name}.crt --tlskey {name}.key"

    def configure(own_ca: str, client_ca: str) -> None:
        issue("server", own_ca, ",".join(f"IP:10.0.0.{host}" for host in HOSTS))
        files = f"cert_file: server.crt, key_file: server.key, ca_file: {client_ca}.crt"
        hosts.configure(f"tls {{ {files}, verify_and_map: true }}\n" + accounts("{ user: metawatch }"))

    issue("old")
    issue("new")
    shell("cp old.crt trusted.crt; cat old.crt new.crt >both.crt")
    configure("old", "old")
    hosts.watch(first := issue("first", "old"))
    hosts.watch(issue("second", "old"))
    hosts.expect_no_page("a new client certificate")
    configure("old", "both")
    hosts.watch(issue("third", "new"))
    configure("old", "new")
    assert "UNKNOWN" in hosts.ask(f"check {first}")
    hosts.expect_no_page("a new CA for clients")
    shell("cp both.crt trusted.crt")
    configure("new", "new")
    # A reload keeps the connections, so only a restart makes the hosts check the new certificate.
    hosts.boot("s1")
    hosts.expect_no_page("a new CA for servers")


def extra_servers(hosts: Hosts) -> None:
    hosts.configure("authorization { token: secret }")
    for own, other in ((1, 2), (2, 1)):
        text = next(block for block in BLOCKS if block.startswith("text\n# an extra server")).removeprefix("text\n")
        text = text.replace("PRIVATE", f"HOST{own}").replace("OTHER", f"HOST{other}").replace("HOST", "10.0.0.")
        Path(f"x{own}.conf").write_text(text.replace("NAME", "c1").replace("metawatch-1", f"metawatch-{own}"))
        hosts.boot(f"x{own}")
    hosts.urls = "10.0.0.1:4223,10.0.0.2:4223"
    hosts.watch(LOGIN)
    for host in HOSTS:
        ports = sorted(line.split()[4] for line in shell(f"ip netns exec h{host} ss -Hltun").splitlines())
        print(f"host {host} listens on {ports}", flush=True)
        assert ports and all(port.startswith("10.0.0.") for port in ports)


def extra_failures(hosts: Hosts) -> None:
    extra_servers(hosts)
    for fault in (signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP):
        for name in ("x1", "x2"):
            hosts.processes[name].send_signal(fault)
            hosts.expect_no_page(f"{fault.name} to {name}")
            hosts.processes[name].kill()
            hosts.boot(name)
            time.sleep(5)
    hosts.stop("x1")


def extra_routes(hosts: Hosts) -> None:
    extra_servers(hosts)
    hosts.stop("s1")
    hosts.boot("x1")
    hosts.expect_no_page("x1 restarts during a planned stop of its first route")
    hosts.boot("s1")
    for host in (1, 2):
        rule = "table ip wall { chain incoming { type filter hook input priority 0; tcp dport 6223 drop; }; }"
        shell(f"ip netns exec h{host} nft '{rule}'")
        hosts.boot(f"x{host}")
        hosts.expect_no_page(f"x{host} restarts behind a firewall that drops port 6223")


def main() -> None:
    trials = (checks, password, credentials, certificates, extra_failures, extra_routes)
    recipes = {it.__name__: it for it in trials}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("recipe", choices=recipes)
    parser.add_argument("metawatch", type=Path)
    parser.add_argument("nats_server", type=Path)
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    args = parser.parse_args()
    if not args.inside:
        unshare = ["unshare", "--map-root-user", "--net", "--mount", "--pid", "--kill-child"]
        command = [*unshare, sys.executable, "-B", *sys.argv, "--inside"]
        os.execvpe(command[0], command, {"PATH": os.environ["PATH"]})
    hosts = Hosts(args.metawatch.resolve(), args.nats_server.resolve())
    os.environ["HOME"] = folder = tempfile.mkdtemp()
    os.chdir(folder)
    print(f"After a failure, the logs stay in {folder}", flush=True)
    recipes[args.recipe](hosts)
    hosts.expect_page_for_crash()
    shutil.rmtree(folder, ignore_errors=True)


if __name__ == "__main__":
    main()
