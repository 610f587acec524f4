#!/usr/bin/python3
"""A signed-in user requests /user and a table until SIGTERM. Prints the failures of the first, and REST's longest outage.

    users.py GATEWAY ANON_KEY TOKEN
"""

import concurrent.futures
import http.client
import json
import signal
import sys
import threading
import time
import urllib.request

stop = threading.Event()
# Another address than that of the uploads, which come close to the gateway's limit.
HEADERS = {"apikey": sys.argv[2], "Authorization": f"Bearer {sys.argv[3]}", "X-Forwarded-For": "198.51.100.7"}


def works(path: str) -> bool:
    try:
        with urllib.request.urlopen(urllib.request.Request(sys.argv[1] + path, headers=HEADERS), timeout=60) as response:
            return bool(response.read())
    except (OSError, http.client.HTTPException) as error:
        print(time.strftime("%T"), path, error, file=sys.stderr, flush=True)
        return False


def request_repeatedly(path: str) -> dict[str, float]:
    requests, failed, last, longest = 0, 0, time.monotonic(), 0.0
    while not stop.wait(0.1):
        requests += 1
        if works(path):
            last, longest = time.monotonic(), max(longest, time.monotonic() - last)
        else:
            failed += 1
    return {"requests": requests, "failed": failed, "longest_gap_s": round(max(longest, time.monotonic() - last), 1)}


signal.signal(signal.SIGTERM, lambda *_: stop.set())
with concurrent.futures.ThreadPoolExecutor() as pool:
    user, rest = pool.map(request_repeatedly, ("/auth/v1/user", "/rest/v1/notes"))
print(json.dumps({"users_failed": user["failed"], "user": user, "rest": rest}))
