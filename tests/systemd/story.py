"""Takes the files of a release through all steps: story.py TREE RELEASE. `run` prepares the tree and the network."""

import pathlib
import shutil
import sys
import tempfile
import time

import containers
import package
from machine import Machine
from site_of_three import Site


def main(tree, release):
    folder = pathlib.Path(tempfile.mkdtemp(prefix="metawatch-systemd-"))
    print(f"logs, if it fails: {folder}", flush=True)
    site = Site(Machine(tree, folder), folder, release)
    steps = package.STEPS + (containers.STEPS if (tree / "usr/sbin/dockerd").exists() else ())
    try:
        site.start()
        print(site.machine.run("systemctl --version | sed 1q; docker --version 2>/dev/null || echo no Docker"))
        for step in steps:
            began = time.monotonic()
            step(site)
            print(f"ok after {time.monotonic() - began:3.0f} s: {step.__name__.replace('_', ' ')}", flush=True)
    except Exception:
        (folder / "posts.log").write_text("".join(f"{post}\n" for post in site.posts))
        if site.machine.process:
            (folder / "journal.log").write_text(site.machine.output("systemctl status 'metawatch*' || true; journalctl"))
        raise
    finally:
        site.stop()
    shutil.rmtree(folder)
    print(f"{len(steps)} passed, 0 failed")


if __name__ == "__main__":
    main(*map(pathlib.Path, sys.argv[1:]))
