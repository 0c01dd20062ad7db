"""Reads commands from the manual, so that the recipes run them as they are printed."""

import re
from pathlib import Path

PROCEDURES = Path(__file__).resolve().parents[2] / "docs/procedures.md"


def text_of(topic: str) -> str:
    """Returns the procedure whose heading begins with this topic."""
    return re.split(f"\n## {topic}[:,]", PROCEDURES.read_text())[1].split("\n## ")[0]


def block(topic: str, containing: str, **values: str) -> str:
    """Returns a procedure's first shell block with this text, without `sudo` and with its placeholders filled in."""
    procedure = text_of(topic)
    commands: str = next(it for it in re.findall(r"```sh\n(.*?)```", procedure, re.DOTALL) if containing in it)
    values["sudo "] = ""
    return re.sub("|".join(values), lambda found: values[found[0]], commands)
