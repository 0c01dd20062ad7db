"""The procedure `pod-restore`, with the commands from the manual. The recipe `three-read-only` has the broken disks."""

import asyncio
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


async def restore_a_store(site):
    """The server stays stopped until its store is back, and no other server restarts."""

    async def run(commands):
        await site.plane.run("bash", "-c", KUBECTL + commands.replace("s3", SERVER), "bash", site.name, volume)

    procedure = MANUAL.read_text().split("\n## pod-restore:")[1].split("\n## ")[0]
    _, copy, stop, mount, put_back, start = re.findall(r"```sh\n(.*?)```", procedure, re.DOTALL)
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
    await run(put_back)
    assert files(volume / "jetstream") == saved
    await run(start)
    await until("a new pod and an open gate", lambda: site.all_ready() and site.gate_is_open())
    assert [server for server in SERVERS if site.uids()[server] != uids[server]] == [SERVER]
    _, lost = await site.judge(began)
    assert lost == 0


def files(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
