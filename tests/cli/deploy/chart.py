"""Renders releases of the NATS chart with and without the shipped values, which may only add.

Usage: chart.py CHART VALUES NATS_SERVER
"""

import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile

import yaml

CHART, VALUES, SERVER = sys.argv[1:]
GUARD = pathlib.Path(VALUES).with_name("guard-values.yaml")
APP = {"user": "app", "password": "secret"}
TEMPLATE = {"$tplYaml": "{{ .Release.Name }}-own"}


def release(merge=None, **more):
    config = {"jetstream": {"enabled": True}, "cluster": {"enabled": True, "replicas": 5}}
    return {"config": {**config, "merge": merge or {}}, **more}


def listener(name, login):
    return {"config": {**release()["config"], name: {"enabled": True, "merge": {"authorization": login}}}}


def with_tls(**variables):
    config = {**release()["config"], "nats": {"tls": {"enabled": True, "secretName": "tls"}}}
    return {"config": config, "metawatch": {"env": variables}}


def budget(**limit):
    return release(podDisruptionBudget={"merge": {"spec": {"maxUnavailable": None, **limit}}})


ACCEPTED = {
    "a single server": {"config": {"jetstream": {"enabled": True}}},
    "lists of its own": release(
        podTemplate={"patch": [{"op": "add", "path": "/spec/priorityClassName", "value": TEMPLATE}]},
        extraResources=[{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": TEMPLATE}}],
    ),
    "a private registry": release(**{"global": {"image": {"pullSecretNames": ["registry"]}}}),
    "a list of users": release({"authorization": {"users": [APP]}}),
    "a user in $SYS": release({"accounts": {"$SYS": {"users": [APP]}}}),
    "a system account": release({"accounts": {"A": {"users": [APP]}, "S": {}}, "system_account": "S"}),
    "a listener without a login": listener("websocket", {"timeout": 3}),
}
REFUSED = {
    "its mqtt block": listener("mqtt", {"username": "app", "password": "secret"}),
    "its websocket block": listener("websocket", {"token": "secret"}),
    "the server's flags": release(container={"patch": [{"op": "add", "path": "/args/-", "value": "--auth=secret"}]}),
    "a token": release({"authorization": {"token": "secret"}}),
    "a single user": release({"authorization": APP}),
    "locks all clients out": release({"authorization": {"timeout": 3}}),
    "an operator": release({"operator": "a.b.c"}),
    "an include": release({"auth$include": "auth.conf"}),
    "your own values": {},
    "the servers' CA": with_tls(),
    "must begin with tls://": with_tls(METAWATCH_SERVER="nats.example:4222"),
    "has no server in its pod": with_tls(METAWATCH_SERVER="tls://localhost:4222"),
    "must be a bcrypt hash": release(metawatch={"extraUsers": {"metawatch-2": "HASH"}}),
}
UNGUARDED = (
    ("name: broker", release(nameOverride="broker")),
    ("podDisruptionBudget.enabled", release(podDisruptionBudget={"enabled": False})),
    ("allows no eviction", budget(maxUnavailable=0)),
    ("allows no eviction", budget(minAvailable=5)),
    ("allows no eviction", budget(minAvailable="81%")),
)


def helm(own, *files, system="prod-east", flags=(), name="nats"):
    command = ["helm", "template", name, CHART, "--is-upgrade", "--api-versions", "monitoring.coreos.com/v1"]
    command += [*(f"--values={file}" for file in files), *flags]
    command += [f"--set=metawatch.env.METAWATCH_SYSTEM={system}"] if system else []
    return subprocess.run(command, input=json.dumps(own), capture_output=True, text=True, check=False)


def objects(rendered):
    assert rendered.returncode == 0, rendered.stderr
    return {(o["kind"], o["metadata"]["name"]): o for o in yaml.safe_load_all(rendered.stdout) if o}


def take_config(found):
    """Takes the servers' configuration out of the objects, once a real server has accepted it."""
    text = found.pop(("ConfigMap", "nats-config"))["data"]["nats.conf"]
    with tempfile.TemporaryDirectory() as folder:
        file = pathlib.Path(folder, "nats.conf")
        file.write_text(text)
        variables = {**os.environ, "SERVER_NAME": "nats-0", "METAWATCH_PASSWORD": "secret"}
        subprocess.run([SERVER, "-t", "-c", file], env=variables, check=True)
    return yaml.safe_load(re.sub(r": (\$\w+)", r': "\1"', text))


def selects(selector, labels):
    expressions = selector.get("matchExpressions", [])
    has_labels = selector.get("matchLabels", {}).items() <= labels.items()
    return has_labels and all(labels.get(it["key"]) in it["values"] for it in expressions)


def check_watcher_with_volume(spec, sidecar, nats_pod, others):
    """It is a sidecar with a claim and a readiness probe. Prometheus scrapes it, but nothing takes it for a server."""
    pod, labels = spec["template"]["spec"], spec["template"]["metadata"]["labels"]
    (watcher,), (claim,) = pod["containers"], spec["volumeClaimTemplates"]
    assert {"name": claim["metadata"]["name"], "mountPath": "/state"} in watcher["volumeMounts"]
    assert [it["name"] for it in pod["volumes"]] == ["metawatch-login"] and "readinessProbe" not in sidecar
    assert watcher.pop("readinessProbe") and pod["securityContext"]["fsGroup"] == watcher["securityContext"]["runAsGroup"]
    assert json.dumps(watcher) == json.dumps(sidecar).replace("nats://127.0.0.1:4222,", "") != json.dumps(sidecar)
    assert pod.get("imagePullSecrets") == nats_pod.get("imagePullSecrets")
    monitor, servers = others["PodMonitor", "nats-metawatch"]["spec"], others["StatefulSet", "nats"]["spec"]
    assert selects(monitor["selector"], labels) and selects(monitor["selector"], servers["template"]["metadata"]["labels"])
    assert not selects(servers["selector"], labels)


for number, (name, own) in enumerate(ACCEPTED.items()):
    before, after = objects(helm(own, "-")), objects(helm(own, VALUES, "-"))
    assert number > 1 or objects(helm(own, "-", VALUES)) == after, f"{name}: the order of the files matters"
    old, new = take_config(before), take_config(after)
    system = old.get("system_account", "$SYS")
    assert "metawatch.>" in new["accounts"][system]["users"].pop()["permissions"]["publish"], name
    old.setdefault("accounts", {}).setdefault(system, {}).setdefault("users", [])
    assert new == old, name
    pod = after["StatefulSet", "nats"]["spec"]["template"]["spec"]
    sidecar = pod["containers"].pop()
    assert sidecar["name"] == "metawatch", name
    assert {"name": "METAWATCH_SYSTEM", "value": "prod-east"} in sidecar["env"], name
    assert pod["containers"][0]["env"].pop()["name"] == "METAWATCH_PASSWORD", name
    check_watcher_with_volume(after.pop(("StatefulSet", "nats-metawatch"))["spec"], sidecar, pod, after)
    del pod["volumes"][-2:], after["PodMonitor", "nats-metawatch"]
    assert after == before, name

# The guide's two ways to do without sidecars, a flag and a shorter file, must leave only the user and its password.
guide = (pathlib.Path(__file__).parents[3] / "docs/kubernetes.md").read_text()
switch = shlex.split(re.search(r"--set '?podTemplate\S+", guide)[0])
with tempfile.NamedTemporaryFile("w", suffix=".yaml") as shorter:
    shorter.write(pathlib.Path(VALUES).read_text().split("\npodTemplate:")[0])
    shorter.flush()
    own = ACCEPTED["lists of its own"]
    before, after = objects(helm(own, "-")), objects(helm(own, shorter.name, "-", system=None))
# The guide of 1.1.2 gave the second flag, which may still be in scripts and in the values of a release.
for flags in (switch, ["--set", "podTemplate.addMetawatch=,addMetawatch="]):
    assert objects(helm(own, VALUES, "-", flags=flags)) == after, flags
assert [user["user"] for user in take_config(after)["accounts"]["$SYS"]["users"]] == ["metawatch"]
server = after["StatefulSet", "nats"]["spec"]["template"]["spec"]["containers"][0]
assert server["env"].pop()["name"] == "METAWATCH_PASSWORD"
del before["ConfigMap", "nats-config"]
assert after == before

for variables in (
    {"METAWATCH_SERVER": "tls://nats.example:4222"},
    {"METAWATCH_SERVER": "nats://localhost:4222,tls://nats.example:4222"},
    {"METAWATCH_TLSCA": "/etc/metawatch/ca.crt"},
):
    rendered = objects(helm(with_tls(**variables), VALUES, "-"))
    for name in ("nats", "nats-metawatch"):
        watcher = rendered["StatefulSet", name]["spec"]["template"]["spec"]["containers"][-1]
        found = {it["name"]: it["value"] for it in watcher["env"] if re.search("SERVER|TLS", it["name"])}
        assert found == {"METAWATCH_SERVER": "tls://nats:4222", **variables}, found

# Whatever the limit of the release's five servers, the guard allows one eviction, and only while the gate pod is ready.
gate = yaml.safe_load(GUARD.with_name("guard-gate.yaml").read_text())["spec"]["template"]["metadata"]["labels"]
for own in (release(), budget(maxUnavailable=2), budget(minAvailable=4), budget(minAvailable="80%")):
    rendered = objects(helm(own, "-", GUARD))
    spec, servers = rendered["PodDisruptionBudget", "nats"]["spec"], rendered["StatefulSet", "nats"]["spec"]
    assert spec["maxUnavailable"] == 1 and "minAvailable" not in spec, spec
    assert selects(spec["selector"], gate) and selects(spec["selector"], servers["template"]["metadata"]["labels"])

refusals = [(words, helm(own, VALUES, "-")) for words, own in REFUSED.items()]
refusals += [(words, helm(own, "-", GUARD)) for words, own in UNGUARDED]
refusals.append(("instance: other", helm(release(), "-", GUARD, name="other")))
for unfit in (None, "null", "prod east", "x" * 65):
    refusals.append(("METAWATCH_SYSTEM", helm(release(), VALUES, "-", system=unfit)))
for words, rendered in refusals:
    # Some versions of Helm quote the whole template before the message.
    assert rendered.returncode != 0 and words in rendered.stderr.rpartition("metawatch: ")[2], (words, rendered.stderr)
