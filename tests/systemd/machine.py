"""A Debian that boots under systemd-nspawn, in a cgroup of its own and in the network of this test."""

import os
import pathlib
import subprocess
import time

# The booted system must see only its own cgroup, as the root of a plain cgroup2.
BOOT = """
echo $$ >"$0/cgroup.procs"
exec unshare --mount --cgroup --pid --fork --kill-child --mount-proc bash -ec '
    mount -t tmpfs tmpfs /run; umount -R /sys/fs/cgroup; mount -t cgroup2 cgroup2 /sys/fs/cgroup
    exec systemd-nspawn --boot --private-network --network-namespace-path=/proc/self/ns/net --register=no --keep-unit \\
        --console=pipe --resolv-conf=off --link-journal=no "$@"' nspawn "$@"
"""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


def until(what, condition, limit=180):
    """Returns the first true result of a condition."""
    deadline = time.monotonic() + limit
    while not (result := condition()):
        assert time.monotonic() < deadline, f"not within {limit} s: {what}"
        time.sleep(0.25)
    return result


def child_of(process):
    children = pathlib.Path(f"/proc/{process}/task/{process}/children").read_text().split()
    return children and children[0]


class Machine:
    def __init__(self, tree, folder):
        self.root, self.log, self.process = folder / "root", folder / "console.log", None
        subprocess.run(["cp", "--archive", "--reflink=auto", tree, self.root], check=True)
        mounts = subprocess.check_output(["findmnt", "--noheadings", "--types=cgroup2", "--output=TARGET"], text=True)
        self.cgroup = pathlib.Path(mounts.split()[0]) / folder.name
        # These start by themselves once they are installed.
        for wanted in ("docker*", "containerd*", "prometheus*"):
            for link in self.root.glob(f"etc/systemd/system/*.wants/{wanted}"):
                link.unlink()

    def file(self, path):
        return self.root / path.lstrip("/")

    def write(self, path, text, mode=0o644):
        self.file(path).parent.mkdir(parents=True, exist_ok=True)
        self.file(path).write_text(text)
        self.file(path).chmod(mode)

    def boot(self, for_docker=False):
        self.cgroup.mkdir()
        env = {"PATH": PATH, "SYSTEMD_SECCOMP": "0"} if for_docker else {"PATH": PATH}
        words = ["bash", "-ec", BOOT, self.cgroup, "--directory", self.root]
        words += ["--capability=all"] if for_docker else []
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=env)
        self.init = until("systemd", self.find_init, 60)
        until("the boot", lambda: self.output("systemctl is-system-running") in ("running", "degraded"))

    def find_init(self):
        assert self.process.poll() is None, self.log.read_text()
        try:
            nspawn = child_of(self.process.pid)
            init = nspawn and child_of(nspawn)
            return init and pathlib.Path(f"/proc/{init}/comm").read_text() == "systemd\n" and init
        except (FileNotFoundError, ProcessLookupError):
            return None

    def power_off(self):
        if not self.process:
            return
        try:
            if self.process.poll() is None and hasattr(self, "init"):
                self.output("systemctl poweroff")
            self.process.wait(120)
        finally:
            self.process.kill()
            self.process = None
            until("an empty cgroup", lambda: "populated 0" in (self.cgroup / "cgroup.events").read_text())
            for folder, _, _ in os.walk(self.cgroup, topdown=False):
                os.rmdir(folder)

    def attempt(self, script):
        """Runs a script in the machine, as root."""
        # It joins the cgroup of systemd first, which is inside the machine's cgroup namespace.
        join = f"echo $$ >$(dirname $(grep -rlx {self.init} --include=cgroup.procs {self.cgroup}))/cgroup.procs"
        enter = f'{join}; exec nsenter --all --root --wd --target {self.init} bash -ec "$0"'
        return subprocess.run(
            ["bash", "-ec", enter, script], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
            text=True, env={"PATH": PATH, "HOME": "/root", "LANG": "C.UTF-8"}, timeout=600, check=False,
        )

    def output(self, script):
        return self.attempt(script).stdout.strip()

    def run(self, script):
        """Runs a script that must succeed, and returns its output."""
        done = self.attempt(script)
        assert done.returncode == 0, f"{script}\n{done.stdout}"
        return done.stdout.strip()
