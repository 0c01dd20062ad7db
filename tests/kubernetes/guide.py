"""Follows the Kubernetes guide like a reader who pastes each block whole, and edits files only between blocks."""

import asyncio
import os
import pathlib
import re

import yaml
from cluster import CHART

GUIDE = pathlib.Path(__file__).parents[2] / "docs/kubernetes.md"
CHANGELOG = GUIDE.parents[1] / "CHANGELOG.md"
SIDECARS, DEPLOYMENT, SWITCH = "Sidecars in the NATS chart", "Watchers without sidecars", "Switching from sidecars"
UPGRADE = "Upgrading from a Deployment"
OWN_VALUES = "own-values.yaml"
TOOLS = """
exec 2>&1
namespace=$1 program=$2
cd "$3" || exit
kubectl() { command kubectl --namespace "$namespace" "$@"; }
helm() { command helm --namespace "$namespace" "$@"; }
metawatch() { "$program" "$@"; }
"""


def section(heading):
    """Returns the text under the heading that begins with these words. The changelog has the upgrade."""
    document = CHANGELOG if heading == UPGRADE else GUIDE
    return document.read_text().split(f"# {heading}")[1].split("\n#")[0]


def steps(heading):
    """Returns the introduction of a section and then its steps, so that a step's number is its index."""
    return re.split(r"\n(?=\d\. )", section(heading))


def table_row(heading, first_cell):
    return next(line for line in section(heading).splitlines() if line.startswith(f"| {first_cell} |"))


def commands(text):
    """Returns the `sh` blocks, and the commands that the text says to run."""
    found = re.findall(r"```sh\n(.*?)\n```|[Rr]un `((?:kubectl|metawatch) [^`]+)`", text, re.DOTALL)
    return [block or inline for block, inline in found]


async def paste(site, block, succeeds=True):
    """Returns all that a block prints. Afterwards, the reader sets the system name in each file that it has created."""
    site.note(block)
    placeholders = {"nats/nats --version VERSION": CHART, "YOUR_VALUES": OWN_VALUES, "NAMESPACE": site.name}
    for placeholder, value in placeholders.items():
        block = block.replace(placeholder, value)
    script = f"{TOOLS}{'' if succeeds else '!'} {{\n{block}\n}}"
    # `kubectl rollout status` would wait for ever if the guard blocked the rollout.
    async with asyncio.timeout(600):
        printed = await site.plane.run("bash", "-c", script, "bash", site.name, os.environ["METAWATCH"], site.folder)
    for name in re.findall(r"> (\S+\.yaml)", block):
        text = (site.folder / name).read_text().replace("<a unique name>", site.name)
        (site.folder / name).write_text(text.replace('METAWATCH_SYSTEM: ""', f"METAWATCH_SYSTEM: {site.name}"))
    return printed


async def follow(site, heading, edits=None):
    """Follows a section, and returns what it prints. `edits` maps a step's number to what the reader does first."""
    assert commands(section(heading)), heading
    printed = ""
    for number, step in enumerate(steps(heading)):
        if number in (edits or {}):
            edits[number](site)
        if "Delete `podTemplate` and everything below it from `metawatch-values.yaml`" in step:
            delete_pod_template(site)
        for block in commands(step):
            printed += await paste(site, block)
    return printed


def delete_pod_template(site):
    file = site.folder / "metawatch-values.yaml"
    text = file.read_text()
    file.write_text(text[: text.index("\npodTemplate:")])


async def add_only_the_user(site):
    told = "delete `podTemplate` and everything below it before you apply the file"
    assert told in section(DEPLOYMENT), "the guide must say when to shorten the values file"
    (apply,) = [number for number, step in enumerate(steps(SIDECARS)) if step.startswith(f"{number}. Apply")]
    await follow(site, SIDECARS, {apply: delete_pod_template})


async def install_guard(site):
    await follow(site, "Step A")
    await follow(site, "Step B")


def upgrade_command(site, without=()):
    """Returns the guide's command for later upgrades, with only the files that the reader has and still uses."""

    def if_used(flag):
        is_used = flag[1] == "YOUR_VALUES" or (site.folder / flag[1]).exists()
        return flag[0] if is_used and flag[1] not in without else ""

    (command,) = commands(section("Helm values"))
    assert "--reuse-values" not in command and "--set" not in command, command
    return re.sub(r" --values (\S+)", if_used, command)


def objects(manifest):
    return {(it["kind"], it["metadata"]["name"]): it for it in yaml.safe_load_all(manifest) if it}


async def ask_helm(site, what, *words):
    return await site.plane.run("helm", "get", what, "nats", "--namespace", site.name, *words)


async def expect_files_to_give_the_release(site, *flags, without=()):
    """Renders the chart from the files alone, and returns the objects if they equal those of the release."""
    command = upgrade_command(site, without).replace("helm upgrade", "helm template --is-upgrade --no-hooks")
    rendered = objects(await paste(site, " ".join([command, *flags])))
    released = objects(await ask_helm(site, "manifest"))
    differing = [key for key in rendered.keys() | released.keys() if rendered.get(key) != released.get(key)]
    assert released and not differing, f"an upgrade from the files would change {differing}"
    return released
