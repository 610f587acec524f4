#!/usr/bin/python3
"""Checks every combination of Supabase's profiles: all dependencies start, and the scripts agree with Compose.

    parts.py STACK

STACK is the directory of the stack. Nothing is started.
"""

import itertools
import pathlib
import subprocess
import sys

import yaml

stack = pathlib.Path(sys.argv[1])
services = yaml.safe_load((stack / "docker-compose.yml").read_text())["services"]
names = ["auth", "rest", "realtime", "storage", "meta", "studio"]
# The services of the database alone.
base = {"etcd-1", "postgres-1", "postgres-2", "postgres-3", "haproxy"}


def started(profiles):
    """What Compose starts: services without a profile, and those that have a chosen one."""
    return {name for name, service in services.items() if not service.get("profiles") or set(service["profiles"]) & set(profiles)}


def believed(choices):
    """Returns the containers and gateway routes that scripts/lib.sh computes for each combination."""
    script = f"""source {stack}/scripts/lib.sh
        setting() {{ if [ "$1" = COMPOSE_PROFILES ]; then printf '%s' "$chosen"; fi; }}
        while IFS= read -r chosen; do echo $(supabase_services) / $(parts); done"""
    said = subprocess.run(["bash", "-c", script], input="\n".join(map(",".join, choices)) + "\n", text=True, capture_output=True, check=True)
    return [[set(half.split()) for half in line.split("/")] for line in said.stdout.splitlines()]


def problems():
    choices = [chosen for size in range(len(names) + 1) for chosen in itertools.combinations(names, size)]
    choices += [("supabase",), ("supabase", "tls"), ("auth", "tls"), ("tls",), ("gateway",)]
    for chosen, (containers, parts) in zip(choices, believed(choices), strict=True):
        there = started(chosen)
        for name in sorted(there):
            needs = set(services[name].get("depends_on", ()))
            if needs - there:
                yield f"{chosen}: {name} needs {needs - there}, which would not be started"
        if there - base != containers:
            yield f"{chosen}: Compose starts {sorted(there - base)}, the scripts wait for {sorted(containers)}"
        wanted = set(names) if "supabase" in chosen else set(chosen) & set(names) | ({"meta"} if "studio" in chosen else set())
        if parts != wanted or not wanted <= there:
            yield f"{chosen}: the gateway has {sorted(parts)}"
    print(f"    parts: {len(choices)} combinations start their dependencies, and the scripts agree with Compose")


wrong = list(problems())
if wrong:
    sys.exit("\n".join(wrong))
