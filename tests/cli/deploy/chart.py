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


ACCEPTED = {
    "a single server": {"config": {"jetstream": {"enabled": True}}},
    "lists of its own": release(
        podTemplate={"patch": [{"op": "add", "path": "/spec/priorityClassName", "value": TEMPLATE}]},
        extraResources=[{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": TEMPLATE}}],
    ),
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
    "must not have a nats://": with_tls(METAWATCH_SERVER="NATS://a.example:4222,tls://b.example:4222"),
    "or ws:// address": with_tls(METAWATCH_SERVER="wss://a.example,ws://b.example"),
}


def helm(own, *files, system="prod-east", flags=()):
    command = ["helm", "template", "nats", CHART, "--is-upgrade", "--api-versions", "monitoring.coreos.com/v1"]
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

for variables in ({"METAWATCH_SERVER": "tls://nats.example:4222"}, {"METAWATCH_TLSCA": "/etc/metawatch/ca.crt"}):
    pod = objects(helm(with_tls(**variables), VALUES, "-"))["StatefulSet", "nats"]["spec"]["template"]["spec"]
    found = {it["name"]: it["value"] for it in pod["containers"][-1]["env"] if re.search("SERVER|TLS", it["name"])}
    assert found == {"METAWATCH_SERVER": "tls://nats:4222", **variables}, found

refusals = [(words, helm(own, VALUES, "-")) for words, own in REFUSED.items()]
for unfit in (None, "null", "prod east", "x" * 65):
    refusals.append(("METAWATCH_SYSTEM", helm(release(), VALUES, "-", system=unfit)))
for words, rendered in refusals:
    # Some versions of Helm quote the whole template before the message.
    assert rendered.returncode != 0 and words in rendered.stderr.rpartition("metawatch: ")[2], (words, rendered.stderr)
