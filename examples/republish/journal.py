"""Records what was published, so that a run can resume."""

import json
import os
from dataclasses import astuple
from pathlib import Path

from basics import Json, Stop, ranges, runs
from messages import (
    ACKNOWLEDGED,
    DOUBTFUL,
    NEWER,
    Fork,
    Identity,
    Message,
    Verdicts,
    content,
    origin_header,
    wire_size,
)
from streams import Stream


class Progress:
    """A journal with a line before and after each publish, so that only the last batch can be in doubt."""

    def __init__(self, stream: Stream, is_preview: bool) -> None:
        path = Path(f"{stream.name}.progress")
        self.path, self.stream, self.is_preview = path, stream, is_preview
        text = path.read_text() if path.exists() else ""
        # A full disk can cut off the last line.
        complete = text[: text.rfind("\n") + 1]
        if complete != text:
            os.truncate(path, len(complete))
        # The latest entry for each message, from whichever copy.
        self.entries: dict[Identity, Json] = {}
        # What each run found in both the copy and the cluster, before publishing or consumers could remove it.
        self.comparisons: list[Json] = []
        # The message that the script has written at each sequence of the cluster.
        self.stored: dict[int, Identity] = {}
        self.fork = Fork(0, 0)
        # Only the time of its creation distinguishes a drained queue from another of the same name.
        self.is_of_another_stream = False
        try:
            self.remember([json.loads(line) for line in complete.splitlines()])
        except (ValueError, KeyError, TypeError) as error:
            raise Stop(f"{path} is damaged. To start from the beginning, move it away") from error

    def remember(self, entries: list[Json]) -> None:
        for entry in entries:
            self.is_of_another_stream |= "created" in entry and entry["created"] != self.stream.created
            if entry["event"] == "compared":
                self.comparisons.append(entry)
                continue
            self.entries[entry["seq"], entry["time"]] = entry
            if entry["event"] == "stored":
                self.stored[entry["slot"]] = entry["seq"], entry["time"]
            elif entry["event"] == "mapped":
                del self.stored[entry["slot"]]

    def append(self, entries: list[Json]) -> None:
        common = {"at": int(self.stream.now()), "fork": astuple(self.fork), "created": self.stream.created}
        entries = [it | common for it in entries]
        if not self.is_preview:
            with self.path.open("a") as file:
                file.write("".join(json.dumps(it) + "\n" for it in entries))
        self.remember(entries)

    def record(self, *events: tuple[str, Message, int]) -> None:
        """Each event has a slot, which is the sequence that the message got in the cluster, or was meant to get."""
        self.append([{"event": event, "seq": it.sequence, "time": it.time, "slot": slot} for event, it, slot in events])

    def record_plan(self, shared: list[Message], verdicts: Verdicts) -> None:
        """A resumed run keeps these skips, because their evidence, such as a delete marker, can be gone by then."""
        kept = [(it, verdict) for it, verdict in verdicts if verdict in (NEWER, DOUBTFUL, ACKNOWLEDGED)]
        entries: list[Json] = [
            {"event": "skipped", "seq": it.sequence, "time": it.time, "verdict": verdict}
            for it, verdict in kept
            if self.event(it) != "skipped"
        ]
        if shared:
            found = runs(it.sequence for it in shared)
            entries.append({"event": "compared", "seq": shared[-1].sequence, "time": shared[-1].time, "runs": found})
        self.append(entries)

    def event(self, message: Message) -> str:
        return str(self.entries.get(message.identity, {}).get("event", ""))


async def settle(copy: Stream, stream: Stream, progress: Progress, messages: list[Message], choice: str | None) -> None:
    """Finds out which of the messages without an acknowledgement were stored."""
    last, stored = stream.state["last_seq"], progress.stored
    outcomes: list[tuple[str, Message, int]] = []
    unconfirmed: list[int] = []
    for message in messages:
        if (event := progress.event(message)) not in ("sending", "rejected"):
            continue
        slot = progress.entries[message.identity]["slot"]
        if slot > last or slot in stored:
            is_stored = False
        elif found := await stream.get(has_data=True, seq=slot):
            # Even after a rejection, which an earlier attempt causes if it arrives late.
            original = await copy.get(has_data=True, seq=message.sequence)
            # Another publisher's message can have the same content, but not the header that names its origin.
            marked = [*(found.headers or []), origin_header(stream.name, message, slot)]
            is_ours = found.origin(stream.name) == message.origin(stream.name) or wire_size(found, marked) > stream.max_size()
            is_stored = is_ours and original is not None and content(found) == content(original)
        else:
            # The slot was consumed, and nothing shows whether this message or another publisher's had filled it.
            unconfirmed += [message.sequence] if event == "sending" else []
            is_stored = event == "sending" and choice == "skip"
        outcomes.append(("stored" if is_stored else "rejected", message, slot))
    if unconfirmed and not choice:
        raise Stop(
            f"an earlier run got no acknowledgement for messages {ranges(unconfirmed, None)}, and the sequences that"
            " they should have got are consumed. If nothing else has published since, they have arrived, so add"
            " --unconfirmed skip. Otherwise add --unconfirmed publish, which can deliver them twice"
        )
    if outcomes:
        progress.record(*outcomes)
