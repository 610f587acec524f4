#!/usr/bin/python3
"""Fails if the compose file has something that the overlay lacks, or the two disagree.

    kubectl kustomize deploy/kubernetes/gardenos | drift.py STACK

Images, variables and memory limits are generated from the compose file, so only their use is checked here.
"""

import pathlib
import re
import sys

import yaml

stack = pathlib.Path(sys.argv[1])
compose = yaml.safe_load((stack / "docker-compose.yml").read_text())["services"]
objects = list(yaml.safe_load_all(sys.stdin))
services = {item["metadata"]["name"]: item["spec"] for item in objects if item["kind"] == "Service"}
pods = {item["metadata"]["name"]: item["spec"]["template"]["spec"] for item in objects if item["kind"] in ("StatefulSet", "DaemonSet", "Deployment")}

# docs/gardenos/three-servers.md names these differences.
LEFT_OUT = {"pgbouncer", "front", "prometheus", "grafana", "postgres-exporter"}
IN_THE_BUCKETS = {"/var/lib/pgbackrest", "/var/lib/storage"}
OWN_VALUES = {"GOTRUE_DB_MAX_POOL_SIZE", "GOTRUE_DB_MAX_IDLE_POOL_SIZE", "ETCD_NAME", "ETCD_INITIAL_CLUSTER", "ETCD_ADVERTISE_CLIENT_URLS",
              "ETCD_INITIAL_ADVERTISE_PEER_URLS", "ETCD_CERT_FILE", "ETCD_KEY_FILE", "ETCD_PEER_CERT_FILE", "ETCD_PEER_KEY_FILE", "ETCDCTL_CERT", "ETCDCTL_KEY"}
# The keys that are checked below or generated, and those that only Docker needs.
KNOWN_KEYS = {"image", "command", "environment", "env_file", "volumes", "mem_limit", "tmpfs", "build", "container_name", "hostname", "profiles",
              "depends_on", "networks", "ports", "restart", "logging", "security_opt", "cap_drop", "cpus", "pids_limit", "oom_score_adj", "ulimits",
              "sysctls", "shm_size", "healthcheck", "stop_grace_period"}


def of_service(name, service, pod):
    container = pod["containers"][0]
    yield from (f"the key {key} has no counterpart" for key in service.keys() - KNOWN_KEYS)
    if service.get("command") != container.get("args"):
        yield "the commands differ"
    if ("environment" in service or "env_file" in service) and container.get("envFrom") != [{"secretRef": {"name": f"{name}-env"}}]:
        yield "its variables are not used"
    values = {}
    for variable in container.get("env", []):
        key = variable["name"]
        values[key] = re.sub(r"\$\((\w+)\)", lambda found: values[found[1]], variable.get("value", ""))
        if key not in OWN_VALUES and service.get("environment", {}).get(key, values[key]) != values[key]:
            yield f"{key} differs"
    secrets = {volume["name"]: volume["secret"]["secretName"] for volume in pod.get("volumes", []) if "secret" in volume}
    mounts = {mount["mountPath"]: secrets.get(mount["name"]) for mount in container.get("volumeMounts", [])}
    for volume in service.get("volumes", []) + [f"tmpfs:{place}" for place in service.get("tmpfs", [])]:
        source, target = volume.replace("${STACK_DIRECTORY:-.}/", "").split(":")[:2]
        found = re.fullmatch(r"(runtime|certs)/([a-z]+)(-\d)?", source)
        # HAProxy uses only the CA.
        wanted = found and f"{found[2]}-{'config' if found[1] == 'runtime' else 'certs'}".replace("haproxy-certs", "clients-certs")
        if target not in IN_THE_BUCKETS and mounts.get(target, "nothing") != wanted:
            yield f"{source} is not at {target}"


def problems():
    names = {re.sub(r"-\d$", "", name): service for name, service in compose.items()}
    yield from (f"{name} is in only one of the two" for name in (names.keys() - LEFT_OUT) ^ pods.keys())
    for name in names.keys() & pods.keys():
        yield from (f"{name}: {problem}" for problem in of_service(name, names[name], pods[name]))
    texts = "".join((stack / file).read_text() for file in ("scripts/lib.sh", "scripts/configure", "haproxy/haproxy-prod.cfg")) + str(compose)
    for host, port in set(re.findall(rf"(?<![\w./-])({'|'.join(services)}):(\d{{4}})\b", texts)):
        if int(port) not in [entry["port"] for entry in services[host]["ports"]]:
            yield f"no Service has {host}:{port}"
    aliases = {alias["hostnames"][0]: alias["ip"] for alias in pods["gateway"]["hostAliases"]}
    if aliases != {name: service["clusterIP"] for name, service in services.items()}:
        yield "the names in the pods and the addresses of the Services differ"


if wrong := sorted(problems()):
    sys.exit("\n".join(wrong))
print(f"    the {len(pods)} services of the overlay match the compose file")
