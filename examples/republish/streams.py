"""Connects to servers, and reads a stream through the JetStream API."""

import asyncio
import base64
import json
import os
import re
import ssl
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

import nats
from basics import TICKER, TIMEOUT, Json, Stop, seconds
from messages import Message, parse_headers
from nats.aio.client import Client

NO_MESSAGE = 10037


class Stream:
    """The stream in the cluster, or its copy on the standalone server."""

    def __init__(self, client: Client, name: str, place: str, parallel: int) -> None:
        self.client, self.name, self.place, self.parallel = client, name, place, parallel
        self.config: Json = {}
        self.state: Json = {}
        self.created = ""
        self.read_count = 0
        self.clock_offset = 0.0
        # The sequence of the last message on each subject, as far as the script has read or written it.
        self.revisions: dict[str, int] = {}
        # Whether a subject mapping could not be ruled out.
        self.may_map = False
        # For a copy, what cannot be read from it.
        self.damage: list[str] = []
        # For a copy that the script has loaded, the directories with the saved blocks and with the server's.
        self.blocks: tuple[Path, Path] | None = None

    async def ask(self, api: str, **request: object) -> Json:
        try:
            reply = await self.client.request(f"$JS.API.{api}.{self.name}", json.dumps(request).encode(), TIMEOUT)
        except nats.errors.Error as error:
            raise Stop(f"{self.place} did not answer {api} for {self.name} ({error})") from error
        answer: Json = json.loads(reply.data)
        if "error" in answer and answer["error"].get("err_code") != NO_MESSAGE:
            raise Stop(f"{self.name} in {self.place}: {answer['error']['description']}")
        return answer

    async def refresh(self) -> None:
        info = await self.ask("STREAM.INFO")
        self.config, self.state, self.created = info["config"], info["state"], info["created"]
        self.clock_offset = seconds(info["ts"]) - time.monotonic()

    def now(self) -> float:
        """Returns the time on the stream leader's clock, because this machine's can be wrong."""
        return time.monotonic() + self.clock_offset

    async def get(self, has_data: bool = False, **selector: object) -> Message | None:
        found = (await self.ask("STREAM.MSG.GET", **selector)).get("message")
        if not found:
            return None
        data, headers = base64.b64decode(found.get("data", "")), parse_headers(base64.b64decode(found.get("hdrs", "")))
        return Message(found["seq"], found["time"], found["subject"], headers, len(data), data if has_data else b"")

    async def each[Item, Result](
        self, items: Sequence[Item], fetch: Callable[[Item], Awaitable[Result]], is_quiet: bool = False
    ) -> list[Result]:
        results: list[Result] = []
        for start in range(0, len(items), self.parallel):
            results += await asyncio.gather(*map(fetch, items[start : start + self.parallel]))
            if not is_quiet:
                TICKER.show(f"comparing with {self.place}: {len(results)} of {len(items)}")
        return results

    async def read(self, first: int) -> list[Message]:
        """Returns the messages from this sequence on, without their payloads. The server jumps over deleted ones."""
        first, last = max(first, self.state["first_seq"], 1), self.state["last_seq"]
        step = (last - first) // self.parallel + 1

        async def read_part(start: int) -> list[Message]:
            part, end = list[Message](), min(start + step - 1, last)
            while start <= end and (found := await self.get(seq=start, next_by_subj=">")) and found.sequence <= end:
                part.append(found)
                start = found.sequence + 1
                self.read_count += 1
                TICKER.show(f"reading {self.place}: {self.read_count} messages so far")
            return part

        parts = await asyncio.gather(*map(read_part, range(first, last + 1, step))) if first <= last else []
        return [message for part in parts for message in part]

    async def consumers(self) -> list[Json]:
        found: list[Json] = []
        while True:
            page = await self.ask("CONSUMER.LIST", offset=len(found))
            if page.get("missing"):
                raise Stop(f"these consumers don't answer, so repair them first: {', '.join(page['missing'])}")
            found += page["consumers"] or []
            if not page["consumers"] or len(found) >= page["total"]:
                return found

    def is_keyed(self) -> bool:
        """Returns whether the last message on a subject is its current value."""
        return self.name.startswith("KV_") or self.config.get("max_msgs_per_subject") == 1

    def max_size(self) -> int:
        return min(it for it in (self.client.max_payload, self.config.get("max_msg_size", -1)) if it > 0)


def check_name(name: str) -> None:
    if not re.fullmatch(r"[^\s.*>/\\]+", name):
        raise Stop(f"{name!r} is not the name of a stream. That of a bucket is KV_BUCKET")


def cluster_options() -> Json:
    variable = os.environ.get
    if not variable("NATS_URL"):
        raise Stop("set NATS_URL and your credentials, because the contexts of the nats CLI are not read")
    for name in ("NATS_CREDS", "NATS_CA", "NATS_CERT", "NATS_KEY"):
        if (path := variable(name)) and not os.access(path, os.R_OK):
            raise Stop(f"cannot read {name}, which is {path!r}")
    servers = [it.strip() if "://" in it else f"nats://{it.strip()}" for it in os.environ["NATS_URL"].split(",")]
    options: Json = {"user": variable("NATS_USER"), "password": variable("NATS_PASSWORD")}
    if variable("NATS_CREDS"):
        options["user_credentials"] = variable("NATS_CREDS")
    if variable("NATS_CA") or variable("NATS_CERT") or any(it.startswith("tls://") for it in servers):
        options["tls"] = ssl.create_default_context(cafile=variable("NATS_CA"))
        servers = [it.replace("nats://", "tls://") for it in servers]
    if variable("NATS_CERT"):
        options["tls"].load_cert_chain(os.environ["NATS_CERT"], variable("NATS_KEY"))
    return options | {"servers": servers}


async def connect(place: str, options: Json) -> Client:
    async def report(error: Exception) -> None:
        print(f"{place}: {str(error) or type(error).__name__}", file=sys.stderr)

    try:
        # A reconnect would send buffered messages at a time that the journal doesn't know.
        return await nats.connect(allow_reconnect=False, max_reconnect_attempts=1, error_cb=report, **options)
    except (OSError, nats.errors.Error) as error:
        raise Stop(f"cannot connect to {place} ({error})") from error
    except ImportError as error:
        raise Stop(f"cannot connect to {place} ({error}). Install nats-py as --help says") from error


async def account_of(cluster: Client) -> str:
    try:
        return str(json.loads((await cluster.request("$SYS.REQ.USER.INFO", b"", 5)).data)["data"]["account"])
    except (nats.errors.Error, ValueError, KeyError) as error:
        raise Stop("the cluster doesn't tell this user's account, so name its directory with --account") from error
