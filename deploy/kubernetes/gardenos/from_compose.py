"""Takes the images, variables and memory limits of GardenOS's services from the compose file and the settings.

    from_compose.py COMPOSE_FILE SETTINGS DIR SERVICE...

Writes each variable to DIR/secrets/SERVICE-env/, and prints the rest as parts of a Kustomization. The overlay's other
services are removed.
"""

import json
import re
import sys
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]

# The workload of each service, and the Compose service that it is made from.
KINDS = {"etcd": "StatefulSet", "postgres": "StatefulSet", "haproxy": "DaemonSet", "gateway": "DaemonSet", "auth": "DaemonSet",
         "rest": "DaemonSet", "storage": "DaemonSet", "imgproxy": "DaemonSet", "meta": "DaemonSet", "realtime": "Deployment",
         "studio": "Deployment"}
IN_COMPOSE = {"etcd": "etcd-1", "postgres": "postgres-1"}
# The manifests name Supabase's images after their services.
IMAGE_NAMES = {"etcd": "gardenos/etcd", "postgres": "gardenos/postgres", "haproxy": "gardenos/haproxy", "gateway": "gardenos/haproxy"}
UNITS = {"": "", "k": "Ki", "m": "Mi", "g": "Gi"}


def read_variables(path: Path) -> dict[str, str]:
    """The lines KEY=value, as settings_lines and scripts/configure write them, without enclosing quotation marks."""
    lines = path.read_text().splitlines()
    return {found[1]: found[3] for line in lines if (found := re.fullmatch(r"(\w+)=([\"']?)(.*)\2", line))}


def expand(value: object, settings: dict[str, str]) -> str:
    """Replaces ${KEY:-default} and ${KEY:?message}."""
    def replace(found: re.Match[str]) -> str:
        key, operator, otherwise = found.groups()
        if not settings.get(key) and operator == "?":
            sys.exit(f"error: {key} is empty: {otherwise}")
        return settings.get(key) or otherwise

    return re.sub(r"\$\{(\w+):([-?])([^}]*)\}", replace, str(value))


def image(name: str, reference: str) -> dict[str, str]:
    """The entry that gives the manifests' image `name` this reference."""
    tagged, _, digest = reference.partition("@")
    repository, tag = tagged.rsplit(":", 1) if ":" in tagged.rpartition("/")[2] else (tagged, "latest")
    return {"name": name, "newName": repository, **({"digest": digest} if digest else {"newTag": tag})}


def memory(name: str, limit: str) -> dict[str, Any]:
    """The patch with the container's limit. PostgreSQL's settings assume that it has all of that memory."""
    found = re.fullmatch(r"(\d+)([kmg]?)b?", limit.lower())
    if not found:
        sys.exit(f"error: the memory of {name} is '{limit}': expected a size such as 512m")
    size = {"memory": found[1] + UNITS[found[2]]}
    resources = {"limits": size, **({"requests": size} if name == "postgres" else {})}
    return workload(name) | {"spec": {"template": {"spec": {"containers": [{"name": name, "resources": resources}]}}}}


def workload(name: str) -> dict[str, Any]:
    return {"apiVersion": "apps/v1", "kind": KINDS[name], "metadata": {"name": name}}


def main() -> None:
    compose_file, settings_file, output = map(Path, sys.argv[1:4])
    services, settings = yaml.safe_load(compose_file.read_text())["services"], read_variables(settings_file)
    images, patches = {}, []
    for name in KINDS:
        if name not in sys.argv[4:]:
            patches.append(workload(name) | {"$patch": "delete"})
            patches.append({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "$patch": "delete"})
            continue
        service = services[IN_COMPOSE.get(name, name)]
        variables: dict[str, str] = {}
        for file in service.get("env_file", []):
            variables |= read_variables(compose_file.parent / file)
        variables |= {key: expand(value, settings) for key, value in service.get("environment", {}).items()}
        for key, value in variables.items():
            directory = output / "secrets" / f"{name}-env"
            directory.mkdir(exist_ok=True)
            (directory / key).write_text(value)
        images[IMAGE_NAMES.get(name, name)] = expand(service["image"], settings)
        patches.append(memory(name, expand(service["mem_limit"], settings)))
    print(yaml.safe_dump({"images": [image(name, reference) for name, reference in images.items()],
                          "patches": [{"patch": json.dumps(patch)} for patch in patches]}), end="")


if __name__ == "__main__":
    main()
