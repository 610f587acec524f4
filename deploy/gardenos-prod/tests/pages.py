#!/usr/bin/python3
"""What the pages about the deployment say is so: each port, command and file of the GardenOS guide is in the table, with a name
that the stack has; each setting of Supabase's services is in its list, and none that is gone.

    pages.py PROJECT STACK

PROJECT has docs/, STACK is a configured directory of the stack.
"""

import pathlib
import re
import sys

import yaml

project, stack = pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2])
services = yaml.safe_load((stack / "docker-compose.yml").read_text())["services"]
# What somebody who follows the guide types, opens or looks for.
ports = [2379, 3000, 3001, 4000, 5000, 5001, 5432, 5433, 5434, 7000, 8008, 8009, 8010, 8080, 9999]
others = ["deploy-gardenos-prod-to-hetzner.sh", "setup-local-for-hetzner-gardenos.sh", "npm run dev", "docker-compose ps", "docker-compose logs",
          "docker stop", "curl -I", "telnet", "psql", "watch", "/stats", "/health", "docker-compose.yml", ".env.production", "README.md",
          "haproxy-prod.cfg", "patroni-1-prod.yml", ".env.local.hetzner-gardenos", "GARDENOS_HETZNER_IMPLEMENTATION.md"]


def table():
    text = (project / "docs/gardenos/deploy.md").read_text()
    rows = [re.split(r"(?<!\\)\|", line)[1:3] for line in text.split("| the guide says |")[1].split("\n\n")[0].splitlines()[2:]]
    left = " ".join(row[0] for row in rows)
    right = " ".join(row[1] for row in rows)
    yield from (f"the table does not have {word}" for word in [*map(str, ports), *others] if word not in left)
    containers = {service["container_name"] for service in services.values()}
    yield from (f"no container is called {name}" for name in re.findall(r"gardenos-[\w-]+-prod\b", right) if name not in containers)
    for path in re.findall(r"(?:^|[ `])(/opt/gardenos-prod|deploy)(/[\w./-]+)", right):
        file = (stack if path[0].startswith("/opt") else project / "deploy") / path[1].strip("/")
        if not file.exists():
            yield f"there is no {''.join(path)}"


def settings():
    text = (project / "docs/gardenos/services.md").read_text()
    listed = set(re.findall(r"`([A-Z][A-Z0-9_]{3,})`", "\n".join(line.split("|")[1] for line in text.splitlines() if line.startswith("| `"))))
    # Only when files are in a bucket.
    found = {"STORAGE_S3_ENDPOINT", "STORAGE_S3_BUCKET", "STORAGE_S3_FORCE_PATH_STYLE", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"}
    for name in ("auth", "rest", "realtime", "storage", "imgproxy", "meta", "studio"):
        service = services[name]
        found |= set(service["environment"])
        version = re.search(r":-(.*)}", service["image"])[1]
        if f"`{version}`" not in text:
            yield f"the list is not of {version}"
    for file in [*stack.glob("runtime/env/*.env"), stack / "runtime/auth/auth.env"]:
        found |= {line.split("=")[0] for line in file.read_text().splitlines() if "=" in line}
    yield from (f"{name} is set and not listed" for name in sorted(found - listed))
    yield from (f"{name} is listed and not set" for name in sorted(listed - found))


wrong = [*table(), *settings()]
if wrong:
    sys.exit("\n".join(wrong))
print("    pages: the guide's table and the list of settings are those of the stack")
