"""After each procedure in the guide, the values files alone must render the manifest of the Helm release.

No pod runs here: the StatefulSet has no replicas, so that its rollouts finish at once, and no node fits other pods.
"""

import asyncio
import contextlib
import json
import re
import traceback

import guide
import yaml
from cluster import CHART
from guide import DEPLOYMENT, OWN_VALUES, SIDECARS, SWITCH, follow, paste, steps

MONITORING = "monitoring.coreos.com"
ERRORS = "If Helm reports an error"
HASH = "$2a$04$" + "a" * 53
OWN = {
    "config": {"cluster": {"enabled": True}, "jetstream": {"enabled": True}},
    "natsBox": {"enabled": False},
    "statefulSet": {"patch": [{"op": "replace", "path": "/spec/replicas", "value": 0}]},
    # guard-values.yaml must keep this list.
    "podDisruptionBudget": {"patch": [{"op": "add", "path": "/metadata/labels/team", "value": "messaging"}]},
}


class Release:
    def __init__(self, plane, name):
        self.plane, self.name, self.folder = plane, name, plane.folder / name
        self.folder.mkdir()

    def note(self, text):
        with (self.folder / "story.log").open("a") as file:
            print(text, file=file)

    async def install(self, own=None):
        """Installs NATS with the reader's own values, creates the Secret, and returns the release's objects."""
        no_nodes = {"scheduler.alpha.kubernetes.io/node-selector": "site=none"}
        await self.plane.api("POST", "/api/v1/namespaces", {"metadata": {"name": self.name, "annotations": no_nodes}})
        (self.folder / OWN_VALUES).write_text(json.dumps(OWN))
        self.edit(OWN_VALUES, own or {})
        await paste(self, f"helm install nats {CHART} --values {OWN_VALUES}")
        await follow(self, "Before you start")
        return await self.objects()

    def edit(self, name, settings):
        """Sets values in a file, by paths such as `metawatch.addUser`."""
        values = yaml.safe_load((self.folder / name).read_text())
        for path, value in settings.items():
            *parents, key = path.split(".")
            table = values
            for parent in parents:
                table = table.setdefault(parent, {})
            table[key] = value
        (self.folder / name).write_text(yaml.safe_dump(values, sort_keys=False))

    def set_as_told(self, text, settings):
        """Sets values in the file that a passage of the guide names. Without a file, a reader would use --set."""
        file = re.search(r"`([\w-]+-values\.yaml)`", text)
        assert file and settings, f"this must name a file and its values: {text}"
        self.edit(file[1], settings)

    async def upgrade(self, without=()):
        await paste(self, guide.upgrade_command(self, without))

    async def objects(self):
        return guide.objects(await guide.ask_helm(self, "manifest"))

    async def objects_from_files(self, without=()):
        return await guide.expect_files_to_give_the_release(self, f"--api-versions={MONITORING}/v1", without=without)


def settings_in(text, prefix=""):
    return {prefix + name: yaml.safe_load(value) for name, value in re.findall(r"`([\w.-]+)` to `([^`]+)`", text)}


def sidecar_variables(objects):
    """Returns nothing if the pods have no sidecar."""
    containers = objects["StatefulSet", "nats"]["spec"]["template"]["spec"]["containers"]
    return {it["name"]: it.get("value") for one in containers if one["name"] == "metawatch" for it in one["env"]}


def system_users(objects):
    config = yaml.safe_load(re.sub(r": (\$\w+)", r': "\1"', objects["ConfigMap", "nats-config"]["data"]["nats.conf"]))
    return config["accounts"]["$SYS"]["users"]


def users(objects):
    return re.findall(r'"user": "(.*)"', objects["ConfigMap", "nats-config"]["data"]["nats.conf"])


def guards_drains(objects):
    return "metawatch-gate" in json.dumps(objects["PodDisruptionBudget", "nats"]["spec"]["selector"])


async def sidecars(release):
    await release.install()
    await follow(release, SIDECARS)
    objects = await release.objects_from_files()
    assert users(objects) == ["metawatch"] and sidecar_variables(objects)["METAWATCH_SYSTEM"] == release.name


async def deployment(release):
    await release.install()
    await guide.add_only_the_user(release)
    await follow(release, DEPLOYMENT)
    objects = await release.objects_from_files()
    assert users(objects) == ["metawatch"] and not sidecar_variables(objects)


async def prepare_the_switch(release):
    await release.install()
    await follow(release, SIDECARS)
    await guide.install_guard(release)
    await follow(release, DEPLOYMENT)


async def expect_only_the_sidecars_gone(release):
    objects = await release.objects_from_files()
    assert users(objects) == ["metawatch"] and guards_drains(objects)
    assert not sidecar_variables(objects) and not [kind for kind, name in objects if name == "nats-metawatch"]
    assert "nats-metawatch" not in await paste(release, "kubectl get pvc")


async def switch(release):
    await prepare_the_switch(release)
    await paste(release, "kubectl scale statefulset metawatch --replicas 0")
    assert "nats-metawatch" in await paste(release, "kubectl get pvc")
    printed = await follow(release, SWITCH)
    await expect_only_the_sidecars_gone(release)
    assert "warning" not in printed.lower(), f"{len(printed)} bytes: {printed[:500]}"


async def switch_after_a_failed_rollout(release):
    await prepare_the_switch(release)
    before, (block,) = await release.objects(), guide.commands(steps(SWITCH)[2])
    assert "timed out" in await paste(release, block.replace("--timeout=5m", "--timeout=1s"), succeeds=False)
    assert sidecar_variables(before) and await release.objects() == before


async def guard_and_removal(release):
    original = await release.install()
    await follow(release, SIDECARS)
    unguarded = await release.objects()
    await guide.install_guard(release)
    guarded = await release.objects_from_files()
    assert guards_drains(guarded) and not guards_drains(unguarded)
    assert guarded["PodDisruptionBudget", "nats"]["metadata"]["labels"]["team"] == "messaging"

    row = guide.table_row("When the guard blocks", "Remove step B")
    command, file = re.search(r"`(kubectl .*?)`, then \[upgrade\]\S+ without `(\S+)`", row).groups()
    await paste(release, command)
    await release.upgrade(without=[file])
    assert await release.objects() == unguarded

    assert "with only YOUR_VALUES" in steps("Remove metawatch")[3]
    await release.upgrade(without=[file, "metawatch-values.yaml"])
    assert await release.objects() == original


async def guard_with_a_name_override(release):
    """Each step fails instead of installing a guard that selects no server."""
    original = await release.install({"nameOverride": "broker", "fullnameOverride": "nats"})
    (step_a,), (create, apply) = (guide.commands(guide.section(step)) for step in ("Step A", "Step B"))
    assert "no matching resources" in await paste(release, step_a, succeeds=False)
    await paste(release, create)
    assert "have the label app.kubernetes.io/name: broker" in await paste(release, apply, succeeds=False)
    assert await release.objects() == original
    await paste(release, "sed -i 's|io/name: nats|io/name: broker|' guard-gate.yaml guard-values.yaml")
    await paste(release, apply)
    assert guards_drains(await release.objects_from_files())


async def recover_from_an_error(release, own, row, settings):
    """Helm refuses the file before it changes anything, and accepts it with the settings from the guide's table."""
    original = await release.install(own)
    create, apply = guide.commands(guide.section(SIDECARS))
    await paste(release, create)
    assert "metawatch: " in await paste(release, apply, succeeds=False)
    assert await release.objects() == original
    release.set_as_told(row, settings)
    await paste(release, apply)
    return await release.objects_from_files()


async def operator_mode(release):
    row = guide.table_row(ERRORS, "Operator mode")
    objects = await recover_from_an_error(release, {"config.merge.operator": "a.b.c"}, row, settings_in(row))
    variables = sidecar_variables(objects)
    assert variables["METAWATCH_CREDS"] == "/etc/metawatch/nats.creds"
    assert "METAWATCH_USER" not in variables and not users(objects)


async def tls(release):
    own = {"config.nats.tls": {"enabled": True, "secretName": "tls"}}
    settings = {"metawatch.env.METAWATCH_TLSCA": "/etc/metawatch/ca.crt"}
    objects = await recover_from_an_error(release, own, guide.table_row(ERRORS, "TLS"), settings)
    assert sidecar_variables(objects)["METAWATCH_TLSCA"] == "/etc/metawatch/ca.crt" and users(objects) == ["metawatch"]


async def prometheus_operator(release):
    await release.install()
    await follow(release, SIDECARS)
    _, _, rules, labels, _ = steps("Prometheus Operator")
    release.set_as_told(labels, {re.search(r"`(metawatch\.\w+)`", labels)[1]: {"release": "prometheus"}})
    await release.upgrade()
    monitor = (await release.objects_from_files())["PodMonitor", "nats-metawatch"]
    assert monitor["metadata"]["labels"] == {"release": "prometheus"}

    # If `metawatch` fails, the command must not replace the rules with an empty set.
    (block,) = guide.commands(rules)
    await paste(release, block)
    await paste(release, f"program=false\n{block}", succeeds=False)
    applied = yaml.safe_load(await paste(release, "kubectl get prometheusrule metawatch --output=yaml"))
    assert applied["spec"] == yaml.safe_load(await paste(release, "metawatch example metawatch.rules.yml"))


async def password_change(release):
    await release.install()
    await follow(release, SIDECARS)
    await guide.install_guard(release)
    _, add_it, use_it, retire = steps("Changing the password")
    release.set_as_told(add_it, settings_in(add_it.replace("`HASH`", f"`{HASH}`")))
    await release.upgrade()
    release.set_as_told(use_it, settings_in(use_it, "metawatch.env."))
    await release.upgrade()
    first, second = system_users(await release.objects())
    assert first["permissions"] and second == first | {"user": "metawatch-2", "password": HASH}
    release.set_as_told(retire, settings_in(retire))
    await release.upgrade()
    objects = await release.objects_from_files()
    assert system_users(objects) == [second] and guards_drains(objects)
    variables = sidecar_variables(objects)
    assert variables["METAWATCH_USER"] == "metawatch-2" and variables["METAWATCH_PASSWORD"].endswith("/password-2")


PROCEDURES = (
    sidecars,
    deployment,
    switch,
    switch_after_a_failed_rollout,
    guard_and_removal,
    guard_with_a_name_override,
    operator_mode,
    tls,
    prometheus_operator,
    password_change,
)


@contextlib.asynccontextmanager
async def prometheus_operator_kinds(plane):
    """Defines the operator's kinds for a while. They apply to all namespaces, and the other tests run without them."""

    def definition(kind):
        plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
        version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
        names = {"kind": kind, "plural": plural}
        return {
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": f"{plural}.{MONITORING}"},
            "spec": {"group": MONITORING, "scope": "Namespaced", "names": names, "versions": [version]},
        }

    text = yaml.safe_dump_all(map(definition, ("PodMonitor", "PrometheusRule")))
    await plane.run("kubectl", "apply", "--filename", "-", text=text)
    await plane.run("kubectl", "wait", "--for=condition=Established", "--filename", "-", text=text)
    try:
        yield
    finally:
        await plane.run("kubectl", "delete", "--filename", "-", text=text)


async def follow_every_procedure(plane, only):
    """Returns whether all procedures whose names match have passed."""
    chosen = {f"values-{it.__name__}".replace("_", "-"): it for it in PROCEDURES}
    chosen = {name: procedure for name, procedure in chosen.items() if re.search(only, name)}
    if not CHART:
        for name in chosen:
            print(f"{name} skipped, because METAWATCH_NATS_CHART names no chart", flush=True)
        return True
    room = asyncio.Semaphore(4)

    async def attempt(name, procedure):
        try:
            async with room:
                await procedure(Release(plane, name))
        except Exception:  # noqa: BLE001 (the other releases go on)
            print(f"{name} FAILED\n{traceback.format_exc()}", flush=True)
            return False
        print(name, "ok", flush=True)
        return True

    async with prometheus_operator_kinds(plane):
        return all(await asyncio.gather(*(attempt(*it) for it in chosen.items())))
