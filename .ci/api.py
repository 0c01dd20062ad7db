#!/usr/bin/env python3
"""Compares the library's public API, hidden items included, with that of the last release.

    .ci/api.py              fails if an item is gone, changed, or new outside `subscriber`
    .ci/api.py FILE.json    prints the list for rustdoc's JSON of any version

The line of an enum names all its variants, that of a struct without private fields all its fields, and
that of a trait all its required items: adding one breaks other programs.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
RELEASED = ROOT / "tests/data/releases/4902ce3/api.txt"
# The one module that may get new items.
GROWING = ("subscriber ", "subscriber::")
# Stable programs cannot name the others, or do not depend on them.
AUTO_TRAITS = {"Send", "Sync", "Unpin"}
INTERNAL_TRAITS = {"StructuralPartialEq", "TrivialClone"}


def tagged(node: Any) -> tuple[str, Any]:
    """Splits one of rustdoc's enums into its variant and its content."""
    return (node, None) if isinstance(node, str) else next(iter(node.items()))


def angled(parts: Iterable[str]) -> str:
    text = ", ".join(parts)
    return f"<{text}>" if text else ""


class Api:
    """The public items of a crate, by every path that reaches them."""

    def __init__(self, file: Path) -> None:
        self.crate = json.loads(file.read_text(encoding="utf-8"))
        self.ids: dict[str, int] = {}  # The item behind each path that `lines` has listed.

    def may_add(self, line: str) -> bool:
        """Whether a line may be new. A trait of a type in `subscriber` also shows under the type's other paths."""
        path, rest = line.split(" ", 1)
        if rest.startswith("impl "):
            return any(other.startswith(GROWING) for other, key in self.ids.items() if key == self.ids[path])
        return line.startswith(GROWING)

    def lines(self) -> set[str]:
        return set(self.module("", self.items([self.crate["root"]])[0]))

    def items(self, ids: Iterable[int | None]) -> list[Any]:
        return [self.crate["index"][str(key)] for key in ids if str(key) in self.crate["index"]]

    def path(self, path: Any) -> str:
        """Names a type without its module, which may change."""
        known = self.crate["paths"].get(str(path["id"]))
        name: str = known["path"][-1] if known else path["path"].split("::")[-1]
        kind, args = tagged(path["args"] or "none")
        if kind == "parenthesized":
            return name + self.call(args["inputs"], args["output"])
        if kind == "angle_bracketed":
            bound = [f"{one['name']} = {self.type(one['binding'])}" for one in args["constraints"]]
            return name + angled([*map(self.type, args["args"]), *bound])
        return name

    def call(self, inputs: Iterable[Any], output: Any) -> str:
        return f"({', '.join(map(self.type, inputs))})" + (f" -> {self.type(output)}" if output else "")

    def signature(self, function: Any) -> str:
        return self.call((of for _, of in function["sig"]["inputs"]), function["sig"]["output"])

    def bounds(self, bounds: Iterable[Any]) -> str:
        return " + ".join(map(self.type, bounds))

    def type(self, node: Any) -> str:
        kind, of = tagged(node)
        match kind:
            case "generic" | "primitive" | "lifetime" | "outlives":
                return str(of)
            case "type" | "equality":
                return self.type(of)
            case "resolved_path":
                return self.path(of)
            case "trait_bound":
                return self.path(of["trait"])
            case "borrowed_ref":
                lifetime = f"{of['lifetime']} " if of["lifetime"] else ""
                return f"&{lifetime}{'mut ' * of['is_mutable']}{self.type(of['type'])}"
            case "tuple":
                return self.call(of, None)
            case "slice":
                return f"[{self.type(of)}]"
            case "array":
                return f"[{self.type(of['type'])}; {of['len']}]"
            case "impl_trait" | "constraint":
                return f"impl {self.bounds(of)}"
            case "dyn_trait":
                return "dyn " + " + ".join(self.path(one["trait"]) for one in of["traits"])
            case "function_pointer":
                return "fn" + self.signature(of)
            case "qualified_path":
                return f"{self.type(of['self_type'])}::{of['name']}"
            case "bound_predicate":
                return f"{self.type(of['type'])}: {self.bounds(of['bounds'])}"
            case _:
                return json.dumps(node)

    def generics(self, generics: Any) -> str:
        parts = []
        for parameter in generics["params"]:
            _, of = tagged(parameter["kind"])
            if not of.get("is_synthetic"):
                parts.append(f"{parameter['name']}: {self.bounds(of.get('bounds', []))}".rstrip(": "))
        return angled([*parts, *map(self.type, generics["where_predicates"])])

    def fields(self, shape: Any) -> tuple[list[str], bool]:
        """Returns the public fields of a struct or a variant, and whether there are others."""
        kind, of = tagged(shape)
        ids = of if kind == "tuple" else of["fields"] if of else []
        private = None in ids if kind == "tuple" else bool(of and of["has_stripped_fields"])
        return [f"{one['name']}: {self.type(one['inner']['struct_field'])}" for one in self.items(ids)], private

    def module(self, prefix: str, module: Any) -> Iterator[str]:
        for item in self.items(module["inner"]["module"]["items"]):
            kind, of = tagged(item["inner"])
            if kind != "use":
                yield from self.item(prefix + item["name"], item)
            elif not (targets := self.items([of["id"]])):
                yield f"{prefix}{of['name']} = {of['source']}"
            elif of["is_glob"]:
                yield from self.module(prefix, targets[0])
            else:
                yield from self.item(prefix + of["name"], targets[0])

    def item(self, path: str, item: Any) -> Iterator[str]:
        kind, of = tagged(item["inner"])
        self.ids[path] = item["id"]
        head = f"{path} {kind}{self.generics(of['generics']) if 'generics' in of else ''}"
        is_open = "non_exhaustive" in json.dumps(item["attrs"])
        match kind:
            case "module":
                yield head
                yield from self.module(f"{path}::", item)
            case "function":
                marks = [mark for mark in ("async", "const") if of["header"][f"is_{mark}"]]
                yield " ".join([head + self.signature(of), *marks])
            case "struct":
                fields, private = self.fields(of["kind"])
                names = sorted(field.split(":")[0] for field in fields)
                yield f"{head} {{ {'..' if private or is_open else ', '.join(names)} }}"
                yield from (f"{path}.{field}" for field in fields)
            case "enum":
                variants = self.items(of["variants"])
                yield f"{head} {{ {'..' if is_open else ', '.join(one['name'] for one in variants)} }}"
                for variant in variants:
                    fields, _ = self.fields(variant["inner"]["variant"]["kind"])
                    if fields or is_open:
                        yield f"{path}::{variant['name']} {{ {', '.join(fields)} }}"
            case "trait":
                members = self.items(of["items"])
                contents = [(one["name"], tagged(one["inner"])[1]) for one in members]
                required = sorted(name for name, one in contents if not (one.get("has_body") or one.get("value")))
                yield f"{head}: {self.bounds(of['bounds'])} {{ {', '.join(required)} }}"
                for member in members:
                    yield from self.item(f"{path}::{member['name']}", member)
            case _:
                yield f"{head} {self.type(of['type'])}" if of.get("type") else head
        for block in self.items(of.get("impls", [])):
            yield from self.impl(path, block["inner"]["impl"])

    def impl(self, path: str, block: Any) -> Iterator[str]:
        if block["trait"] is None:
            for member in self.items(block["items"]):
                yield from self.item(f"{path}::{member['name']}", member)
        elif not block["blanket_impl"] and not block["is_negative"]:
            name = self.path(block["trait"])
            if name in AUTO_TRAITS if block["is_synthetic"] else name not in INTERNAL_TRAITS:
                yield f"{path} impl {name}"


def document() -> Path:
    """Has rustdoc describe the library, and returns the file."""
    with tempfile.TemporaryDirectory() as folder:
        # JSON is an unstable output. Set for cargo, this variable would rebuild the dependencies.
        rustdoc = Path(folder, "rustdoc")
        rustdoc.write_text('#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc "$@"\n')
        rustdoc.chmod(0o755)
        flags = ["-Zunstable-options", "--output-format=json", "--document-hidden-items"]
        command = ["cargo", "rustdoc", "--quiet", "--locked", "--lib", "--", *flags]
        subprocess.run(command, cwd=ROOT, env={**os.environ, "RUSTDOC": str(rustdoc)}, check=True)
    return ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "doc/metawatch.json"


def written(lines: set[str]) -> str:
    """Returns the text of a list. The traits of one type share a line."""
    traits: dict[str, list[str]] = {}
    others = []
    for line in sorted(lines):
        path, rest = line.split(" ", 1)
        if rest.startswith("impl "):
            traits.setdefault(path, []).append(rest.removeprefix("impl "))
        else:
            others.append(line)
    joined = [f"{path} impl {' | '.join(names)}" for path, names in traits.items()]
    return "".join(f"{line}\n" for line in sorted(others + joined))


def read(file: Path) -> set[str]:
    text = file.read_text(encoding="utf-8")
    return {one for line in text.splitlines() for one in line.replace(" | ", f"\n{line.split()[0]} impl ").split("\n")}


def main() -> int:
    if len(sys.argv) > 1:
        print(written(Api(Path(sys.argv[1])).lines()), end="")
        return 0
    api = Api(document())
    current, released = api.lines(), read(RELEASED)
    faults = {
        "Released, and now gone or changed": released - current,
        "New (make it pub(crate))": {line for line in current - released if not api.may_add(line)},
    }
    for title, lines in faults.items():
        if lines:
            print(f"{title}:\n{written(lines)}")
    return int(any(faults.values()))


if __name__ == "__main__":
    sys.exit(main())
