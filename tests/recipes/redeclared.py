"""Upgrades a cluster off nats-server 2.12.14 or 2.14.4, while an application keeps declaring its streams again.

Plain `ok-to-stop` must refuse the server of the R1 streams. As that refusal says, each server stops only after its
binary has been replaced, and with `--next-version`. It stays down until the others have taken a meta snapshot, from
which it then catches up.
"""

import argparse
import asyncio
import itertools
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from application import Application, Stream
from recipes import ALL, Operator, Recipe
from servers import Servers, version_of
from trial import attempt_and_stop

# The others take a meta snapshot once a minute.
DOWNTIME = 80
STREAMS = tuple(itertools.product(("LIMITS", "QUEUE", "KV"), ("file",), (1, 3)))


async def keep_declaring(application: Application, stream: Stream) -> None:
    while application.is_running:
        await application.ask(f"STREAM.CREATE.{stream.name}", stream.config)
        await asyncio.sleep(2)


async def upgrade(new: Path, order: list[str], operator: Operator) -> None:
    servers, application = operator.servers, operator.application
    application.tasks += [asyncio.create_task(keep_declaring(application, it)) for it in application.streams]
    await operator.expect_refusal("s3", "--next-version")
    await operator.expect_refusal(f"s3 --next-version {version_of(servers.binary)}", "--next-version")
    servers.binary = new
    for name in order:
        await operator.gate(f"{name} --next-version {version_of(new)}")
        await servers.stop(name)
        await asyncio.sleep(DOWNTIME)
        await servers.start(name)
        await application.writes_again()
    # The creation times that the old version has changed are still in the meta log.
    for name in order:
        await operator.gate(name)
        await servers.stop(name)
        await servers.start(name)
        await application.writes_again()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path, metavar="OLD", help="the nats-server to upgrade from")
    parser.add_argument("new", type=Path, metavar="NEW", help="the nats-server to upgrade to")
    parser.add_argument("--order", nargs=3, default=ALL[::-1], choices=ALL, help="s3 holds the R1 streams")
    options = parser.parse_args()
    recipe = Recipe(partial(upgrade, options.new.resolve(), options.order), streams=STREAMS)
    servers = Servers(options.old.resolve(), Path(tempfile.mkdtemp(prefix="redeclared-")), ALL)
    passed, lines = asyncio.run(attempt_and_stop(servers, recipe))
    print("\n  ".join(["ok" if passed else f"FAILED, see {servers.folder}", *lines]))
    if passed:
        shutil.rmtree(servers.folder)
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
