#!/usr/bin/python3
"""Users of GardenOS, behind the balancer. ANON_KEY and SERVICE_ROLE_KEY come from the environment.

    clients.py run LEDGER                   writes rows and files, signs in and subscribes, and records each result
    clients.py recovered LEDGER SINCE KIND...   prints how long after SINCE each kind worked again; fails while one does not
    clients.py gaps LEDGER                  prints the longest time without a success
    clients.py check LEDGER [BEFORE]        fails unless all rows and files exist that were acknowledged before that time
"""

import concurrent.futures
import contextlib
import http.client
import itertools
import json
import os
import sys
import threading
import time
import urllib.request
import uuid

import websocket

GATEWAY = "http://127.0.0.1:8000"
LOGIN = {"email": "gardener@example.org", "password": "of-the-gardener-0123456789"}
CONTENT_TYPE = "text/markdown"
TIMEOUT_S = 3
# A longer time without a result counts as an outage.
GAP_S = 2.5
# So long without an outage, the balancer has used each of its servers many times.
STABLE_S = 10
# As in supabase-js.
HEARTBEAT_S = 25
ERRORS = (OSError, http.client.HTTPException, websocket.WebSocketException)


def request(path, body=None, key="SERVICE_ROLE_KEY", kind="application/json", timeout=TIMEOUT_S):
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    headers = {"apikey": os.environ[key], "Content-Type": kind}
    with urllib.request.urlopen(urllib.request.Request(GATEWAY + path, data, headers), timeout=timeout) as response:
        return response.read(), response.headers["Content-Type"]


ACTIONS = {
    "rows": lambda name: request("/rest/v1/notes", {"text": name}),
    "files": lambda name: request(f"/storage/v1/object/letters/{name}", name.encode(), kind=CONTENT_TYPE),
    "sign-in": lambda _: request("/auth/v1/token?grant_type=password", LOGIN, "ANON_KEY"),
}


def record(kind, name, error=None):
    with open(sys.argv[2], "a") as ledger:
        ledger.write(json.dumps({"kind": kind, "name": name, "at": time.time(), "error": error}) + "\n")


def act(kind):
    while True:
        name = str(uuid.uuid4())
        try:
            ACTIONS[kind](name)
            record(kind, name)
        except ERRORS as error:
            record(kind, name, str(error))
        time.sleep(0.3)


def listen(kind, socket):
    """Returns when a heartbeat has had no response. Like supabase-js, it does not notice that rows are missing."""
    changes = [{"event": "INSERT", "schema": "public", "table": "notes"}]
    socket.send(json.dumps({"topic": "realtime:notes", "event": "phx_join", "ref": "1", "payload": {"config": {"postgres_changes": changes}}}))
    next_beat, is_answered = time.monotonic() + HEARTBEAT_S, True
    while True:
        if time.monotonic() > next_beat:
            if not is_answered:
                return
            socket.send(json.dumps({"topic": "phoenix", "event": "heartbeat", "ref": "beat", "payload": {}}))
            next_beat, is_answered = time.monotonic() + HEARTBEAT_S, False
        with contextlib.suppress(websocket.WebSocketTimeoutException):
            if not (text := socket.recv()):
                return
            message = json.loads(text)
            is_answered |= message["ref"] == "beat"
            if message["event"] == "postgres_changes":
                record(kind, message["payload"]["data"]["record"]["text"])


def subscribe(kind):
    url = f"ws{GATEWAY.removeprefix('http')}/realtime/v1/websocket?apikey={os.environ['SERVICE_ROLE_KEY']}&vsn=1.0.0"
    while True:
        with contextlib.suppress(*ERRORS), contextlib.closing(websocket.create_connection(url, timeout=TIMEOUT_S)) as socket:
            listen(kind, socket)
        time.sleep(1)


def results():
    with open(sys.argv[2]) as ledger:
        return [json.loads(line) for line in ledger if line.endswith("\n")]


def recovery(kind, since, everything):
    """The seconds from `since` to the first success after the last outage."""
    back, last, has_failed = since, since, False
    for result in (result for result in everything if result["kind"] == kind and result["at"] > since):
        if result["error"]:
            has_failed = True
            continue
        if has_failed or result["at"] - last > GAP_S:
            back = result["at"]
        last, has_failed = result["at"], False
    if has_failed or last - back < STABLE_S or time.time() - last > GAP_S:
        sys.exit(f"{kind} does not work yet: {[result for result in everything if result['kind'] == kind][-1:]}")
    return back - since


def has_file(name):
    """A new leader may need a moment to bring a file back."""
    for _ in range(30):
        with contextlib.suppress(*ERRORS):
            return request(f"/storage/v1/object/letters/{name}", timeout=20) == (name.encode(), CONTENT_TYPE)
        time.sleep(1)
    return False


def check(before):
    acknowledged = [result for result in results() if not result["error"] and result["at"] < before]
    rows, files = ({result["name"] for result in acknowledged if result["kind"] == kind} for kind in ("rows", "files"))
    present, last = set(), 0
    while page := json.loads(request(f"/rest/v1/notes?id=gt.{last}&order=id", timeout=20)[0]):
        present |= {row["text"] for row in page}
        last = page[-1]["id"]
    with concurrent.futures.ThreadPoolExecutor(3) as pool:
        lost_files = list(pool.map(has_file, files)).count(False)
    print(f"    {len(rows)} rows and {len(files)} files acknowledged; {len(rows - present)} rows and {lost_files} files lost")
    sys.exit(not rows or not files or bool(rows - present) or lost_files > 0)


match sys.argv[1], sys.argv[3:]:
    case "run", []:
        for kind in ACTIONS:
            threading.Thread(target=act, args=[kind]).start()
        for n in (1, 2, 3):
            threading.Thread(target=subscribe, args=[f"subscriber-{n}"]).start()
    case "recovered", [since, *kinds]:
        everything = results()
        print(", ".join(f"{kind} {recovery(kind, float(since), everything):.1f} s" for kind in kinds))
    case "gaps", []:
        times = {kind: [result["at"] for result in results() if result["kind"] == kind and not result["error"]] for kind in ACTIONS}
        print("    longest pause:", ", ".join(f"{kind} {max(b - a for a, b in itertools.pairwise(at)):.1f} s" for kind, at in times.items()))
    case "check", before:
        check(float(before[0]) if before else time.time())
    case _:
        sys.exit(__doc__)
