#!/usr/bin/python3
"""Checks the GardenOS pages against the stack: container names, scripts, published ports, and the settings of Supabase's services.

    pages.py PROJECT STACK

PROJECT contains docs/, and STACK is a configured stack directory.
"""

import pathlib
import re
import sys

import yaml

project, stack = pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2])
services = yaml.safe_load((stack / "docker-compose.yml").read_text())["services"]


def names():
    containers = {service["container_name"] for service in services.values()}
    for page in [*project.glob("docs/gardenos/*.md"), stack / "README.md"]:
        text = page.read_text()
        for name in re.findall(r"(?:realtime-dev\.)?gardenos-[a-z0-9-]+-prod\b", text):
            if name not in containers:
                yield f"{page.name}: no container is named {name}"
        for path in re.findall(r"\bscripts/[\w-]+", text) + re.findall(r"/opt/gardenos-prod/([\w./-]*\w)", text):
            if not (stack / path).exists():
                yield f"{page.name}: the stack has no {path}"
        for path in re.findall(r"\bdeploy/[\w./-]*\w", text):
            # The configured stack has the generated files, except this one, whose commands deploy/kubernetes/test runs.
            is_generated = (stack.parents[1] / path).exists() or path == "deploy/gardenos-prod/runtime/kubernetes"
            if not is_generated and not (project / path).exists():
                yield f"{page.name}: the repository has no {path}"


def ports():
    listed = set(re.findall(r"\d+", " ".join(re.findall(r"^\| ([\d, ]+) \|", (stack / "README.md").read_text(), re.MULTILINE))))
    published = {re.search(r"_PORT:-(\d+)", port)[1] for service in services.values() for port in service.get("ports", [])}
    yield from (f"README.md and the compose file disagree about port {port}" for port in sorted(listed ^ published))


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
            yield f"services.md does not name {version}"
    for file in [*stack.glob("runtime/env/*.env"), stack / "runtime/auth/auth.env"]:
        found |= {line.split("=")[0] for line in file.read_text().splitlines() if "=" in line}
    yield from (f"{name} is set and not listed" for name in sorted(found - listed))
    yield from (f"{name} is listed and not set" for name in sorted(listed - found))


wrong = [*names(), *ports(), *settings()]
if wrong:
    sys.exit("\n".join(wrong))
print("    pages: names, ports and settings match the stack")
