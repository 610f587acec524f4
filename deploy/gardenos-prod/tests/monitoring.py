#!/usr/bin/python3
"""Asks the stack's Prometheus.

    monitoring.py targets            fails unless all targets are up, and all rules have been evaluated without an error
    monitoring.py alerts             prints the names of the pending and firing alerts
    monitoring.py panels FILE...     runs each query of these dashboards, and fails if a panel would be empty
"""

import json
import pathlib
import re
import sys
import urllib.parse
import urllib.request


def ask(path, **arguments):
    with urllib.request.urlopen(f"http://127.0.0.1:9090/api/v1/{path}?{urllib.parse.urlencode(arguments)}", timeout=30) as response:
        return json.load(response)["data"]


def rules():
    return [rule for group in ask("rules")["groups"] for rule in group["rules"]]


def targets():
    scraped, evaluated = ask("targets")["activeTargets"], rules()
    bad = [(each.get("scrapeUrl") or each["name"], each.get("lastError")) for each in scraped + evaluated if each["health"] not in ("up", "ok")]
    if bad or not scraped or not evaluated:
        sys.exit(f"not healthy: {bad}")
    print(f"    {len(scraped)} targets are up, and {len(evaluated)} rules are evaluated")


def alerts():
    print(*sorted({alert["labels"]["alertname"] for alert in ask("alerts")["alerts"]}))


def panels(*files):
    count = 0
    for file in files:
        outer = json.loads(pathlib.Path(file).read_text())["panels"]
        for panel in outer + [inner for row in outer for inner in row.get("panels", [])]:
            queries = [re.sub(r"\$__\w+", "1m", target["expr"]) for target in panel.get("targets", [])]
            results = [ask("query", query=re.sub(r"\$\{?scope\}?", "gardenos", query))["result"] for query in queries]
            count += len(queries)
            if queries and not any(results):
                sys.exit(f"no data: {panel['title']}")
    print(f"    {count} queries of the dashboards have run")


{"targets": targets, "alerts": alerts, "panels": panels}[sys.argv[1]](*sys.argv[2:])
