#!/usr/bin/env python3
"""Publishes the messages again that are only in a copy of a stream.

Read `metawatch explain late-restore` first, which says when to run it. It needs Python 3.15 or later:

  pip install 'nats-py[nkeys]==2.17.0'
  NATS_URL=nats://host1:4222 NATS_USER=app NATS_PASSWORD=... python3 republish.py --from DIRECTORY

DIRECTORY is a saved store, a stream's directory, a backup, or a directory that has several of those. The script only
reads it. It copies one stream at a time into the current directory, and reads that with a nats-server of its own, which
should have your servers' version. Without --from, it reads one STREAM from a standalone server that you have started.

Connect as a user in the stream's account, with NATS_URL and either NATS_USER and NATS_PASSWORD, or NATS_CREDS.
For TLS, set NATS_CA, NATS_CERT and NATS_KEY as needed. The contexts of the nats CLI are not read.

Without --publish, it changes nothing on the servers. It reads the whole stream on both sides, and lists each message
that the cluster lacks in STREAM.preview. It records its progress in STREAM.progress, so use the same directory to
resume, and for every copy of a stream, but another directory for each account.

Unless you name a stream, it only publishes to one that has certainly lost messages: its last sequence is below the
copy's, or it has used one of the copy's sequences for another message. Any other stream that lacks messages is LEFT OUT,
because a queue that has finished its jobs looks the same as one that has lost them and then finished others.

Messages get new sequences and times, so their max_age and TTL begin again. They keep their headers, except
Nats-Expected-*, Nats-Batch-*, Nats-Scheduler and Nats-Schedule-Next. They get new Nats-Expected-* headers, which keep
out duplicates, and Metawatch-Origin, by which a later run recognizes them.

A key is only overwritten if the cluster's value is certainly older. If the sequences don't show that, the timestamps
must differ by more than 10 seconds, so the servers' clocks must be closer than that. Check the keys that it skips.

It exits with 1 if it refuses, needs a decision, leaves out a stream, is interrupted, or has published
messages out of order.
"""

import argparse
import asyncio
import os
import re
import shlex
import shutil
import signal
import sys
from collections import Counter
from pathlib import Path

import nats
from basics import Stop, ranges
from comparing import compare
from journal import Progress
from judging import judge, leave_out_doubts, newest_by_subject
from loading import load, report_leftovers, select_streams
from messages import DOUBTFUL, GAP, NO_ROLLUP, PUBLISH, REPEAT, UNPROVEN
from nats.aio.client import Client
from obstacles import find_obstacles
from publishing import publish
from reporting import FAILED, LEFT_OUT, Row, save_values, show, show_table
from store_files import is_acknowledged, read_consumer
from streams import Stream, check_name, cluster_options, connect

# With --copy, the copy's consumers are read from here, if someone has put its `obs` directory there.
SAVED_CONSUMERS = "reader/jetstream/$G/streams/{}/saved-obs"


async def recover(copy: Stream, stream: Stream, saved_consumers: Path, arguments: argparse.Namespace, row: Row) -> None:
    await copy.refresh()
    row.in_copy = copy.state["messages"]
    # In the other order, a consumer that receives a new message in between would seem to be ahead of the stream.
    consumers = await stream.consumers()
    await stream.refresh()
    row.in_cluster = stream.state["messages"]
    print(f"The copy has {copy.state['messages']} messages, and the cluster has {stream.state['messages']}.")
    progress = Progress(stream, is_preview=not arguments.publish)
    comparison = await compare(copy, stream, progress, arguments)
    missing, fork = comparison.missing, progress.fork
    if fork.shared:
        print(f"The last message that both have stored is {fork.shared}.")
    elif missing:
        print("No message is in both, so the whole copy counts as later. Consumers may have processed some of it.")
    if comparison.recovered:
        print(f"Earlier runs have published {len(comparison.recovered)} of the copy's messages.")

    newest = await newest_by_subject(stream, missing)
    stream.revisions = {subject: it.sequence for subject, it in newest.items()}
    saved = {it.name: read_consumer(it, copy.state["last_seq"]) for it in saved_consumers.glob("*")}
    if missing and consumers and not saved and not stream.is_keyed():
        print("No consumers were loaded with the copy, so it doesn't show which messages were acknowledged.")
    done = {it.sequence for it in missing if is_acknowledged(it, saved, consumers)}
    skips_done = arguments.skip_acknowledged or stream.config["retention"] != "limits"
    verdicts = list(judge(stream, comparison, newest, progress, done if skips_done else set()))
    verdicts, obstacles = leave_out_doubts(stream, comparison, fork, verdicts, arguments)
    for damage in copy.damage:
        if arguments.skip_unreadable:
            print(f"The copy is damaged, and {damage}.")
            row.notes = ["the copy is damaged"]
        else:
            obstacles.append(f"the copy is damaged, and {damage}. Try another copy, or add --skip-unreadable")
    plan = [(message, verdict) for message, verdict in verdicts if verdict in (PUBLISH, NO_ROLLUP)]
    show(stream.name, verdicts, plan, fork)
    row.to_publish, row.to_skip = len(plan), len(verdicts) - len(plan)
    counts = Counter(verdict for _, verdict in verdicts)
    if unproven := counts[UNPROVEN]:
        row.notes.append(f"no evidence of loss for {unproven} messages; to publish them, add {shlex.quote(stream.name)}")
    for option, choice, verdict in (("--gaps", arguments.gaps, GAP), ("--repeats", arguments.repeats, REPEAT)):
        if choice and counts[verdict]:
            row.notes.append(f"{option} skip left out {counts[verdict]}")
    if plan and not fork.shared and not stream.is_keyed():
        row.notes.append("consumers may get messages again")
    if doubtful := [it for it, verdict in verdicts if verdict == DOUBTFUL]:
        row.notes.append(f"compare the {len(doubtful)} values in {await save_values(copy, doubtful)}")
    if not stream.is_keyed() and (repeated := sum(it.sequence in done for it, _ in plan)):
        print(f"The copy's consumers have acknowledged {repeated} of these. --skip-acknowledged leaves them out.")
    furthest = max(comparison.recovered, default=0)
    if overtaken := ranges((it.sequence for it, _ in plan if fork.shared < it.sequence < furthest), None):
        print(f"Later messages are published already, so these will be out of order: {overtaken}.")

    obstacles += await find_obstacles(stream, consumers, plan, newest, arguments.allow_discard) if plan else []
    if obstacles:
        row.notes[:0] = dict.fromkeys(f"see {it}" for it in re.findall(r"add (--[a-z-]+)", "\n".join(obstacles)))
        raise Stop("\n  ".join([f"cannot publish to {stream.name}:", *obstacles]))
    if unproven:
        row.result = LEFT_OUT
    elif not plan:
        print("There is nothing to publish.")
        row.result = "nothing to publish"
    elif not arguments.publish:
        print("Nothing was published. Add --publish to do that.")
        row.result = "ready"
    else:
        progress.record_plan(comparison.shared, verdicts)
        published = await publish(copy, stream, progress, plan)
        if overtaken:
            raise Stop(f"{stream.name} is recovered, but tell its owners that these messages are out of order: {overtaken}")
        row.result = f"published {published}"


async def recover_directory(cluster: Client, parallel: int, arguments: argparse.Namespace) -> None:
    """A stream that fails doesn't hold up the others."""
    if not (binary := shutil.which(arguments.nats_server)):
        raise Stop(f"cannot find {arguments.nats_server}. Install your servers' version, or name it with --nats-server")
    report_leftovers()
    rows = []
    for saved in await select_streams(cluster, arguments):
        print(f"\n{saved.name}, from {saved.directory}")
        rows.append(row := Row(saved.name))
        try:
            check_name(saved.name)
            async with load(saved, os.path.abspath(binary), parallel) as copy:
                ours, theirs = copy.client.connected_server_version, cluster.connected_server_version
                if (ours.major, ours.minor) < (theirs.major, theirs.minor):
                    raise Stop(f"{binary} is older than the cluster, and could misread the copy. See --nats-server")
                stream = Stream(cluster, saved.name, "the cluster", parallel)
                await recover(copy, stream, saved.directory / "obs", arguments, row)
        except (Stop, OSError, nats.errors.Error) as error:
            print(f"FAILED: {error}")
    print()
    show_table(rows)
    problems = []
    if failed := [it.name for it in rows if it.result == FAILED]:
        problems.append(f"the reasons are above for these streams: {shlex.join(failed)}")
    if left_out := [it.name for it in rows if it.result == LEFT_OUT]:
        problems.append(
            f"these streams were left out: {shlex.join(left_out)}\n"
            "  They lack messages of the copy, which they may have lost, or else consumed or deleted.\n"
            "  If a stream kept a healthy replica throughout, it needs nothing. If it may have lost messages, as an R1\n"
            "  stream on the failed server does, run this again with its name."
        )
    if problems:
        raise Stop("\n  ".join(problems))


async def run(arguments: argparse.Namespace) -> None:
    # As after Ctrl-C, the standalone server must stop and the second copy must go.
    if (task := asyncio.current_task()) and os.name == "posix":
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) != signal.SIG_IGN:
                asyncio.get_running_loop().add_signal_handler(number, task.cancel)
    for name in arguments.streams:
        check_name(name)
    cluster = await connect("the cluster", cluster_options())
    # The replies in flight must stay below a server's max_pending, which is 64 MB by default.
    parallel = max(1, min(32, 2**25 // cluster.max_payload))
    if arguments.directory:
        await recover_directory(cluster, parallel, arguments)
    else:
        [name] = arguments.streams
        reader = await connect("the standalone server", {"servers": [arguments.copy]})
        copy, stream = Stream(reader, name, "the copy", parallel), Stream(cluster, name, "the cluster", parallel)
        await recover(copy, stream, Path(SAVED_CONSUMERS.format(name)), arguments, Row(name))
        await reader.close()
    await cluster.close()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("streams", nargs="*", metavar="STREAM", help="only these, even without evidence of a loss. A bucket is KV_BUCKET")
    source = parser.add_mutually_exclusive_group().add_argument
    source("--from", dest="directory", type=Path, metavar="DIRECTORY", help="a saved store or a backup")
    source("--copy", default="nats://127.0.0.1:4333", metavar="URL", help="your own standalone server (%(default)s)")
    add("--publish", action="store_true", help="publish the messages, instead of only showing them")
    add("--skip-acknowledged", action="store_true", help="skip acknowledged messages under limits retention too")
    add("--allow-discard", action="store_true", help="let a full stream delete its oldest messages")
    choices = ("publish", "skip")
    add("--gaps", choices=choices, help="for messages that the cluster lacks, up to the last one that both stored")
    add("--repeats", choices=choices, help="for later messages that the cluster's consumers may have processed")
    add("--unconfirmed", choices=choices, help="for messages that an interrupted run may have published")
    add("--skip-unreadable", action="store_true", help="publish what is readable in a damaged copy")
    add("--start", type=int, default=1, metavar="SEQUENCE", help="ignore earlier messages, to save time in a large stream")
    add("--account", help="the account's directory in the store, if it is not that of the user's account")
    add("--nats-server", default="nats-server", metavar="PATH", help="the server that reads DIRECTORY (%(default)s)")
    arguments = parser.parse_intermixed_args()
    if len(arguments.streams) != 1 and not arguments.directory:
        parser.error("give either --from DIRECTORY or one STREAM")
    if len(arguments.streams) != 1 and arguments.start > 1:
        parser.error("--start needs one STREAM")
    try:
        asyncio.run(run(arguments))
    except (Stop, OSError, nats.errors.Error) as error:
        sys.exit(f"{parser.prog}: {error}")
    except (KeyboardInterrupt, asyncio.CancelledError):
        sys.exit(f"{parser.prog}: interrupted. Run this again to resume")


if __name__ == "__main__":
    main()
