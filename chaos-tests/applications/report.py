"""Turns the clients' acknowledged writes into write gaps, and several rounds into medians.

A round prints for each client: the write gap, that of its slowest worker, and how many requests hang at the end.
"""

import sys
import time
from collections import defaultdict
from itertools import pairwise
from pathlib import Path
from statistics import median

PROBE = "cluster"
WORKERS = 4
LIMIT_SECONDS = 60


def writes(path: Path) -> list[tuple[float, str]]:
    """The time and the worker of each write. The last line may be incomplete."""
    lines = path.read_text().split("\n")[:-1]
    return sorted((float(at), worker) for at, worker in map(str.split, lines))


def waiting(path: Path, since: float) -> int:
    """How many workers have not written since then. The probe writes only on the primary."""
    expected = 1 if path.stem == PROBE else WORKERS
    return max(0, expected - len({worker for at, worker in writes(path) if at > since}))


def longest_gap(times: list[float], start: float, end: float) -> float:
    return max((after - before for before, after in pairwise([*times, end]) if after > start), default=0)


def report_round(event: str, start: float) -> None:
    clients = sorted(Path().glob("*.writes"))
    since = time.time() + 1
    while time.time() < start + LIMIT_SECONDS and any(waiting(path, since) for path in clients):
        time.sleep(1)
    time.sleep(5)  # HAProxy may still close sessions.
    end = time.time()
    for path in clients:
        rows = writes(path)
        gap = longest_gap([at for at, _ in rows], start, end)
        workers = ([at for at, worker in rows if worker == str(number)] for number in range(WORKERS))
        slowest = gap if path.stem == PROBE else max(longest_gap(times, start, end) for times in workers)
        print(f"{event:10} {path.stem:20} {gap:5.1f} {slowest:5.1f} {waiting(path, end - 3)}")


def report_medians(path: Path) -> None:
    rounds = defaultdict(list)
    for event, client, gap, slowest, hanging in map(str.split, path.read_text().splitlines()):
        rounds[event, client].append((float(gap), float(slowest), int(hanging)))
    print("Median write gap (range), median gap of the slowest worker, requests that hang in all rounds:")
    for (event, client), results in rounds.items():
        gaps, slowests, hung = zip(*results, strict=True)
        print(f"{event:10} {client:20} {median(gaps):5.1f} ({min(gaps)} to {max(gaps)}) {median(slowests):5.1f} {sum(hung)}")


if sys.argv[1] == "round":
    report_round(sys.argv[2], float(sys.argv[3]))
else:
    report_medians(Path(sys.argv[2]))
