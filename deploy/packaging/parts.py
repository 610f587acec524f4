#!/usr/bin/env python3
"""parts.py TARGET: lists what is linked into garden-agent, with versions, licences and their texts."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

PROJECT = Path(__file__).resolve().parents[2]
TEXTS = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# What the compiler adds to each program.
ALWAYS = [
    "The Rust standard library: MIT OR Apache-2.0, https://github.com/rust-lang/rust",
    "LLVM's libunwind and compiler-rt: Apache-2.0 WITH LLVM-exception, https://llvm.org",
]
Package = dict[str, Any]


def linked(target: str) -> list[Package]:
    """The third-party crates that are linked into the program, without build-time dependencies."""
    command = ["cargo", "metadata", "--format-version=1", "--locked", "--filter-platform", target]
    output = subprocess.run(command, cwd=PROJECT, check=True, stdout=subprocess.PIPE).stdout
    document = json.loads(output)
    packages: dict[str, Package] = {package["id"]: package for package in document["packages"]}
    nodes = {node["id"]: node for node in document["resolve"]["nodes"]}
    found: set[str] = set()
    todo = [id for id, package in packages.items() if package["name"] == "garden-agent"]
    while todo:
        id = todo.pop()
        if id in found or any("proc-macro" in part["kind"] for part in packages[id]["targets"]):
            continue
        found.add(id)
        for dependency in nodes[id]["deps"]:
            if any(kind["kind"] is None for kind in dependency["dep_kinds"]):
                todo.append(dependency["pkg"])
    others = [packages[id] for id in found if packages[id]["source"]]
    return sorted(others, key=lambda package: (package["name"], package["version"]))


def texts(package: Package) -> list[str]:
    """The licences and notices that the crate contains."""
    # Also deeper: sources in C have licences of their own.
    files = sorted(Path(package["manifest_path"]).parent.rglob("*"))
    files = [file for file in files if file.is_file() and TEXTS.match(file.name)]
    return [file.read_text(encoding="utf-8", errors="replace").strip("\n") for file in files]


def print_locked() -> None:
    """Lists the crates of Cargo.lock. Only cargo can tell which are linked, and fetch their licences."""
    print("warning: without cargo, parts.txt lacks the licence texts that a distribution needs", file=sys.stderr)
    print("Some of these crates, each under the licence that its source states:")
    lock = (PROJECT / "Cargo.lock").read_text(encoding="utf-8")
    for name, version in re.findall(r'name = "(.*)"\nversion = "(.*)"\nsource', lock):
        print(name, version)


def main() -> None:
    """Prints the list, then each text once with the names of those that it belongs to."""
    print("garden-agent is under the Apache License 2.0. It contains these third-party components:\n")
    print("\n".join(ALWAYS))
    if not shutil.which("cargo"):
        print_locked()
        return
    owners: dict[str, tuple[str, list[str]]] = {}
    for package in linked(sys.argv[1]):
        name = f"{package['name']} {package['version']}"
        print(f"{name}: {package['license']}, {package['repository'] or 'https://crates.io'}")
        for text in texts(package):
            # Copies differ in line breaks only.
            owners.setdefault(" ".join(text.split()), (text, []))[1].append(name)
    for text, names in owners.values():
        print(f"\n{'=' * 100}\n{', '.join(names)}\n{'-' * 100}\n{text}")


if __name__ == "__main__":
    main()
