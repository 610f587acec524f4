#!/usr/bin/python3
"""Checks the Compose settings against the stand-ins for Supabase's services, without containers.

    accepts.py STACK ADDRESS <CONFIG

CONFIG is what `docker-compose config` says, as JSON: each service's stand-in gets the environment, the command's arguments
and the mounted files from there. STACK is the directory of the stack, configured; every link must lead to ADDRESS.
"""

import json
import os
import pathlib
import subprocess
import sys
import tempfile

stack = pathlib.Path(sys.argv[1])
stand_in = pathlib.Path(__file__).with_name("stand_in.py")
services = json.load(sys.stdin)["services"]


def mounts(service, directory):
    """Returns the mounts as [container path, local path]."""
    for volume in service.get("volumes", []):
        source, target = (volume["source"], volume["target"]) if isinstance(volume, dict) else volume.split(":")[:2]
        if not source.startswith("/"):
            source = directory / source
            source.mkdir(exist_ok=True)
        yield target, str(source)


def refusals(name, directory):
    service = services[name]
    command = [str(part) for part in service.get("command") or []][1:]
    environment = {key: str(value) for key, value in service["environment"].items()}
    for there, here in sorted(mounts(service, directory), key=lambda pair: -len(pair[0])):
        command = [part.replace(there, here) for part in command]
        environment = {key: value.replace(there, here) for key, value in environment.items()}
    found = subprocess.run([sys.executable, stand_in, *command, "--accepts"], check=False, capture_output=True, text=True,
                           env={"PATH": os.environ["PATH"], "STAND_IN": name} | environment)
    return [f"{name}: {line}" for line in found.stderr.splitlines()]


def main():
    names = ["auth", "rest", "realtime", "storage", "imgproxy", "meta", "studio"]
    with tempfile.TemporaryDirectory() as directory:
        wrong = [line for name in names for line in refusals(name, pathlib.Path(directory))]
    auth = dict(line.split("=", 1) for line in (stack / "runtime/auth/auth.env").read_text().splitlines() if "=" in line)
    public = {"auth": auth.get("API_EXTERNAL_URL", services["auth"]["environment"].get("API_EXTERNAL_URL", "")).removesuffix("/auth/v1"),
              "storage": services["storage"]["environment"]["STORAGE_PUBLIC_URL"],
              "studio": services["studio"]["environment"]["SUPABASE_PUBLIC_URL"]}
    wrong += [f"{name}: links lead to {found}, not to {sys.argv[2]}" for name, found in public.items() if found != sys.argv[2]]
    # The stand-in has GNU's wget, which tries every address of a name.
    if "localhost" in " ".join(services["storage"]["healthcheck"]["test"]):
        wrong.append("storage: never healthy, since it listens on IPv4 only and the wget of its image takes localhost for ::1")
    if wrong:
        sys.exit("\n".join(wrong))
    print("    Supabase's services take their settings; links lead to one address")


main()
