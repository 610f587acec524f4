#!/usr/bin/python3
"""Runs a command while the stand-ins, the gateway and the front run on loopback, with the compose file's settings and a
local database.

    on_loopback.py STACK SOCKET COMMAND... <CONFIG

STACK is a configured stack directory, SOCKET the socket directory of a prepared server, and CONFIG the output of
`docker-compose config` as JSON. The command gets the URLs in GATEWAY and PUBLIC.
"""

import json
import os
import pathlib
import re
import signal
import subprocess
import sys
import tempfile
import time

from loopback import ask, haproxy, port

stack, database = pathlib.Path(sys.argv[1]), sys.argv[2]
config = json.load(sys.stdin)["services"]
# The container ports of each service.
names = {"imgproxy": [5001], "auth": [9999], "rest": [3000, 3001], "realtime": [4000], "storage": [5000]}


def environment(name, files):
    """Returns the service's Compose settings, with local paths and addresses."""
    service = config[name]
    result = {key: str(value) for key, value in service["environment"].items()}
    for volume in sorted(service.get("volumes", []), key=str, reverse=True):
        source, target = (volume["source"], volume["target"]) if isinstance(volume, dict) else volume.split(":")[:2]
        result = {key: value.replace(target, source if source.startswith("/") else files) for key, value in result.items()}
    result |= {"STAND_IN": name, "STAND_IN_PORTS": json.dumps({str(number): port(f"{name} {number}") for number in names[name]}),
               "PATH": os.environ["PATH"], "IMGPROXY_URL": f"http://127.0.0.1:{port('imgproxy 5001')}"}
    if "DB_HOST" in result:
        result |= {"DB_HOST": database, "DB_PORT": "5432"}
    return {key: here(value) for key, value in result.items()}


def here(text):
    """Rewrites a database URL to point to the local server."""
    return re.sub(r"@haproxy:\d+/(\w+)\?\S*", rf"@/\1?host={database}", text)


def started(name, files, directory):
    variables = environment(name, files)
    command = [str(part) for part in config[name].get("command") or []][1:]
    if name == "auth":
        file = pathlib.Path(directory) / "auth.env"
        file.write_text(here((stack / "runtime/auth/auth.env").read_text()))
        command = ["--config", str(file)]
    if name == "rest":
        variables["PGRST_DB_URI"] = here((stack / "runtime/rest/db-uri").read_text())
    return subprocess.Popen([sys.executable, stack / "tests/supabase/stand_in.py", *command], env=variables, stdout=subprocess.DEVNULL)


def up(name):
    health = {"rest": "/live", "storage": "/status", "realtime": "/api/ping"}.get(name, "/health")
    for _ in range(100):
        try:
            return ask(port(f"{name} {names[name][0]}"), "GET", health)
        except OSError:
            time.sleep(0.1)
    sys.exit(f"the stand-in for {name} does not start")


def main():
    processes = []
    with tempfile.TemporaryDirectory() as files, tempfile.TemporaryDirectory() as directory:
        try:
            for name in names:
                processes.append(started(name, files, directory))
                up(name)
            services = {name: f"127.0.0.1:{port(f'{name} {numbers[0]}')}" for name, numbers in names.items()}
            with haproxy(stack / "runtime/gateway", services=services) as gateway, \
                    haproxy(stack / "runtime/front", "front ", {"gateway": f"127.0.0.1:{gateway(8000)}"}) as front:
                addresses = {"GATEWAY": f"http://127.0.0.1:{gateway(8000)}", "PUBLIC": f"https://localhost:{front(8443)}", "FILES": files}
                command = subprocess.Popen(sys.argv[3:], env=os.environ | addresses)
                signal.signal(signal.SIGTERM, lambda *_: command.terminate())
                sys.exit(command.wait())
        finally:
            for process in processes:
                process.terminate()
                process.wait()


main()
