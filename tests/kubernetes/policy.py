"""The admission policy by itself, in dry runs against pods that nothing schedules."""

import os
import pathlib

from plane import until

ROLLOUT = "system:serviceaccount:kube-system:statefulset-controller"
CONTROLLERS = "system:kube-controller-manager"
PODS = "/api/v1/namespaces/policy/pods"
BUDGETS = "/apis/policy/v1/namespaces/policy/poddisruptionbudgets"


class Policy:
    def __init__(self, plane):
        self.plane = plane

    async def upgrade_delete_and_apply_again(self):
        """Leaves the shipped policy in place, after the worst history that it can have. All rollouts then meet that."""
        namespace = {"metadata": {"name": "policy", "labels": {"metawatch-guard": "on"}}}
        await self.plane.api("POST", "/api/v1/namespaces", namespace)
        for name, component in (("nats-0", "nats"), ("nats-1", "nats"), ("gate", "metawatch-gate")):
            await self.add_pod(name, component)

        # After this, Kubernetes 1.34 sees no change of a budget any more, and the released policy blocks for ever.
        released = pathlib.Path(__file__).with_name("policy-0.3.0.yaml").read_text()
        await self.plane.api("POST", BUDGETS, {"metadata": {"name": "nats"}, "spec": {"minAvailable": 9, "selector": {}}})
        for verb, allowed in (("apply", False), ("delete", True), ("apply", False)):
            await self.change(verb, released, allowed)
        await self.plane.api("DELETE", f"{BUDGETS}/nats")

        shipped = await self.plane.run(os.environ["METAWATCH"], "example", "guard-policy.yaml")
        await self.change("apply", shipped, True)
        await self.follows_the_pods()
        await self.set("nats-0", ready=False)
        for verb, allowed in (("delete", True), ("apply", False)):
            await self.change(verb, shipped, allowed)
        await self.set("nats-0", ready=True)
        await self.follows_the_pods()
        await self.set("gate", ready=False, phase="Failed")
        await self.set("nats-0", ready=False)
        await self.expect(False)
        await self.set("nats-0", ready=True)
        await self.expect(True)

    async def follows_the_pods(self):
        for name in ("nats-0", "gate"):
            await self.set(name, ready=False)
            await self.expect(False)
            assert not await self.allows(CONTROLLERS) and await self.allows("a-person")
            await self.set(name, ready=True)
            await self.expect(True)

    async def add_pod(self, name, component):
        labels = {f"app.kubernetes.io/{key}": "nats" for key in ("name", "instance")}
        metadata = {"name": name, "labels": {**labels, "app.kubernetes.io/component": component}}
        spec = {"schedulerName": "nobody", "containers": [{"name": "none", "image": "none"}]}

        # The namespace gets its service account a moment after it was made.
        async def created():
            return (await self.plane.api("POST", PODS, {"metadata": metadata, "spec": spec}))[0] == 201

        await until(f"the pod {name}", created)
        await self.set(name, ready=True)

    async def set(self, name, ready, phase="Running"):
        status = {"phase": phase, "conditions": [{"type": "Ready", "status": str(ready)}]}
        code, answer = await self.plane.api("PATCH", f"{PODS}/{name}/status", {"status": status})
        assert code == 200, answer

    async def change(self, verb, manifest, allowed):
        await self.plane.run("kubectl", verb, "--filename", "-", text=manifest)
        await self.expect(allowed)

    async def expect(self, allowed):
        async def is_so():
            return await self.allows(ROLLOUT) == allowed

        await until(f"a rollout that is {'allowed' if allowed else 'held'}", is_so, 60)

    async def allows(self, user):
        headers = {"Impersonate-User": user, "Impersonate-Group": "system:masters"}
        async with self.plane.http.delete(f"{PODS}/nats-1?dryRun=All", headers=headers) as answer:
            assert answer.status in (200, 422), await answer.text()
            return answer.status == 200
