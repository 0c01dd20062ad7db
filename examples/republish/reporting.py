"""Writes a stream's preview, and the table of all streams."""

import json
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path

from messages import Fork, Message, Verdicts
from streams import Stream

FAILED = "FAILED"
LEFT_OUT = "LEFT OUT"


def describe(message: Message) -> str:
    markers = {"DEL": "delete marker", "PURGE": "purge marker"}
    reason = message.header("Nats-Marker-Reason")
    kind = markers.get(message.header("KV-Operation"), f"delete marker ({reason})" if reason else f"{message.size} bytes")
    return f"{message.sequence} {message.time} {json.dumps(message.subject)} {kind}"


def show(name: str, verdicts: Verdicts, plan: Verdicts, fork: Fork) -> None:
    path, later = Path(f"{name}.preview"), sum(it.sequence > fork.shared for it, _ in verdicts)
    path.write_text("".join(f"{describe(it)}: {verdict}\n" for it, verdict in verdicts))
    earlier = f" and {len(verdicts) - later} earlier ones" if later < len(verdicts) else ""
    print(f"{later} later messages{earlier}, listed in {path}")
    for verdict, count in Counter(verdict for _, verdict in verdicts).most_common():
        print(f"{count:9} to {verdict}")
    if plan:
        print(f"first: {describe(plan[0][0])}\nlast:  {describe(plan[-1][0])}")


async def save_values(copy: Stream, messages: list[Message]) -> Path:
    """Writes each payload to a file, so that an operator can compare it with the cluster's. It may be a secret."""
    directory = Path(f"{copy.name}.values")
    directory.mkdir(mode=0o700, exist_ok=True)
    for message in messages:
        if found := await copy.get(has_data=True, seq=message.sequence):
            (directory / str(found.sequence)).write_bytes(found.data)
    print(f"The copy's values to compare are in {directory}, by sequence.")
    return directory


@dataclass
class Row:
    """A stream's line in the table. A count is None if the script did not get that far."""

    name: str
    in_copy: int | None = None
    in_cluster: int | None = None
    to_publish: int | None = None
    to_skip: int | None = None
    result: str = FAILED
    notes: list[str] = field(default_factory=list)


def show_table(rows: list[Row]) -> None:
    lines = [["STREAM", "COPY", "CLUSTER", "PUBLISH", "SKIP", "RESULT"]]
    for row in rows:
        counts = ("-" if it is None else str(it) for it in (row.in_copy, row.in_cluster, row.to_publish, row.to_skip))
        lines.append([row.name, *counts, "; ".join([row.result, *row.notes])])
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    for name, *cells, result in lines:
        print(name.ljust(widths[0]), *map(str.rjust, cells, widths[1:]), result, sep="  ")
