"""The guard on a release whose PodDisruptionBudget isn't the chart's own."""

import json

from plane import until

BUDGETS = ({"minAvailable": None, "maxUnavailable": 2}, {"minAvailable": 2, "maxUnavailable": None})


async def allowed_evictions(site, healthy):
    """Waits until the controller has counted that many ready pods for the current budget."""

    async def counted():
        _, budget = await site.plane.api("GET", f"/apis/policy/v1/namespaces/{site.name}/poddisruptionbudgets/nats")
        status = budget["status"]
        is_current = status["observedGeneration"] == budget["metadata"]["generation"]
        return is_current and status["currentHealthy"] == healthy and status

    return (await until(f"a budget with {healthy} ready pods", counted))["disruptionsAllowed"]


async def guard_a_customized_budget(site):
    """The gate pod must not stand in for a server, nor a server for the gate pod."""
    await site.install_guard()
    for budget in BUDGETS:
        values = json.dumps({"podDisruptionBudget": {"merge": {"spec": budget}}})
        await site.helm("upgrade", "--reuse-values", "--values", "-", text=values)
        (site.folder / "password").write_text("wrong")
        assert await allowed_evictions(site, healthy=3) == 0 and not await site.may_evict("nats-2"), budget
        (site.folder / "password").write_text("metawatch")
        assert await allowed_evictions(site, healthy=4) == 1, budget
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "nats-2"}}
    status, answer = await site.plane.api("POST", f"/api/v1/namespaces/{site.name}/pods/nats-2/eviction", eviction)
    assert status == 201 and not await site.may_evict("nats-1"), answer
