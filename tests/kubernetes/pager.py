"""The forwarders of forward.yaml, and a mock Alertmanager for them."""

import contextlib
import re
from datetime import UTC, datetime

from aiohttp import web
from plane import free_port


@contextlib.asynccontextmanager
async def forwarders(site):
    """Runs forward.yaml with a mock Alertmanager, and yields the names of the critical alerts that have fired there."""
    pages, port, application = [], free_port(), web.Application()

    async def receive(request):
        alerts = await request.json()
        site.note(f"Alertmanager receives {alerts}")
        # A resolution has an end in the past. A new forwarder sends some at once, such as that of an earlier crash.
        firing = (it for it in alerts if "endsAt" not in it or datetime.fromisoformat(it["endsAt"]) > datetime.now(UTC))
        pages.extend(it["labels"]["alertname"] for it in firing if it["labels"]["severity"] == "critical")
        return web.Response()

    application.router.add_post("/api/v2/alerts", receive)
    runner = web.AppRunner(application)
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        mock = f" - --alertmanager=http://127.0.0.1:{port}\n"
        manifest = re.sub(r"(?: +- --alertmanager=.*\n)+", " " * 11 + mock, await site.example("forward.yaml"))
        await site.kubectl("apply", "--filename", "-", text=manifest)
        yield pages
    finally:
        await runner.cleanup()
