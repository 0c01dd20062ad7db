"""The `kubectl` commands of the procedures `pod-restore`, `meta-log` and `volume-pod`."""

import asyncio
import functools
import pathlib
import re
import shutil
import time

from cluster import SERVERS
from plane import until

MANUAL = pathlib.Path(__file__).parents[2] / "docs/procedures.md"
SERVER = "nats-2"
# The mock kubelet has no containers, so `exec` runs on the host, with the server's directory in place of the volume.
KUBECTL = """
namespace=$1 volume=$2
cd "$volume/.." || exit
kubectl() {
    if [ "$1" = exec ]; then
        while [ "$1" != -- ]; do shift; done
        shift
        "${@/#\\/data/$volume}"
    else
        command kubectl --namespace "$namespace" "$@"
    fi
}
"""


def commands_of(topic):
    procedure = MANUAL.read_text().split(f"\n## {topic}:")[1].split("\n## ")[0]
    return [block for block in re.findall(r"```sh\n(.*?)```", procedure, re.DOTALL) if "kubectl" in block]


async def run_on(site, commands):
    commands = commands.replace("s3", SERVER).replace("NAMESPACE", site.name).replace("CLAIM", site.name)
    await site.plane.run("bash", "-c", KUBECTL + commands, "bash", site.name, site.folder / SERVER)


async def create_claim(site):
    """Reserves the volume for the claim, or Kubernetes could bind it to a watcher's claim in another site."""
    modes, size = {"accessModes": ["ReadWriteOnce"]}, {"storage": "1Gi"}
    metadata = {"name": site.name}
    volume = modes | {"capacity": size, "hostPath": {"path": str(site.folder / SERVER)}}
    volume["claimRef"] = {"namespace": site.name, "name": site.name}
    claim = modes | {"resources": {"requests": size}, "volumeName": site.name}
    for path, spec in (("persistentvolumes", volume), (f"namespaces/{site.name}/persistentvolumeclaims", claim)):
        await site.plane.api("POST", f"/api/v1/{path}", {"metadata": metadata, "spec": spec})


async def copy_a_stopped_store(site):
    """All servers stop despite the guard, and a store is copied and moved aside without them."""
    (stop,), (mount, copy, move) = commands_of("meta-log"), commands_of("volume-pod")
    volume = site.folder / SERVER
    await create_claim(site)
    await site.install_guard()
    await run_on(site, stop)
    await until("no server", lambda: not site.pods())
    saved = files(volume / "jetstream")
    await run_on(site, mount)
    await run_on(site, f"mkdir copies && cd copies && {copy}")
    await run_on(site, move)
    [moved] = volume.iterdir()
    assert moved.name != "jetstream" and saved
    assert files(site.folder / "copies" / SERVER / "jetstream") == files(moved) == saved


async def restore_a_store(site):
    """The server stays stopped until its store is back, and no other server restarts."""
    run = functools.partial(run_on, site)
    _, copy, stop, mount, save, put_back, start = commands_of("pod-restore")
    volume = site.folder / SERVER
    await site.install_guard()
    await site.reconnect_without(SERVER)
    uids, began = site.uids(), time.monotonic()
    # Like a read-only volume, a crash keeps the store from changing during the copy.
    site.break_server(SERVER, "crashing")
    await site.processes[SERVER].wait()
    saved = files(volume / "jetstream")
    await run(copy)
    await run(stop)
    site.mend()
    shutil.rmtree(volume / "jetstream/APP/streams/FILE")
    await run(mount)
    await asyncio.sleep(15)
    assert site.uids() == uids and site.processes[SERVER].returncode is not None
    assert not await site.may_evict("nats-0")
    await run(save)
    await run(put_back)
    assert files(volume / "jetstream") == saved
    await run(start)
    await until("a new pod and an open gate", lambda: site.all_ready() and site.gate_is_open())
    assert [server for server in SERVERS if site.uids()[server] != uids[server]] == [SERVER]
    _, lost = await site.judge(began)
    assert lost == 0


def files(directory):
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}
