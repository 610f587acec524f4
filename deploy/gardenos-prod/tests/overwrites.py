#!/usr/bin/python3
"""Eight clients overwrite files until SIGTERM. Prints how many uploads succeeded and failed, and how many files were lost.

    overwrites.py GATEWAY SERVICE_KEY

After a failed upload, a client continues with a new name, because another overwrite would hide the loss. A file is lost
if it cannot be downloaded when the last leader has had the time for all passes of its repair.
"""

import concurrent.futures
import http.client
import json
import random
import signal
import sys
import threading
import time
import urllib.request
import uuid

stop = threading.Event()
given_up = threading.Event()
# The passes of repair_bucket.py pause for 260 s in all.
REPAIR_S = 360
watchers = concurrent.futures.ThreadPoolExecutor(256)
waits: dict[str, concurrent.futures.Future[float]] = {}


def works(name: str, content: bytes | None = None) -> bool:
    request = urllib.request.Request(f"{sys.argv[1]}/storage/v1/object/letters/{name}", content, {"apikey": sys.argv[2], "x-upsert": "true"})
    try:
        with urllib.request.urlopen(request, timeout=60) as response:
            return response.read() == name.encode() or content is not None
    except (OSError, http.client.HTTPException):
        return False


def wait_for(name: str) -> float:
    """Returns the seconds until the file can be downloaded, or until the wait has been given up."""
    began = time.monotonic()
    while not works(name) and not given_up.wait(1):
        pass
    return time.monotonic() - began


def client() -> list[tuple[str, bool]]:
    uploads, name = [], str(uuid.uuid4())
    # The pause keeps all clients together below the gateway's limit.
    while not stop.wait(random.uniform(0.09, 0.12)):
        uploads.append((name, works(name, name.encode())))
        if not uploads[-1][1]:
            if (name, True) in uploads:
                waits[name] = watchers.submit(wait_for, name)
            name = str(uuid.uuid4())
            stop.wait(0.5)
    return uploads


signal.signal(signal.SIGTERM, lambda *_: stop.set())
with concurrent.futures.ThreadPoolExecutor(8) as pool:
    clients = [pool.submit(client) for _ in range(8)]
    results = [upload for running in clients for upload in running.result()]
stored = [name for name, succeeded in results if succeeded]
concurrent.futures.wait(waits.values(), REPAIR_S)
given_up.set()
seconds = [wait.result() for wait in waits.values()]
lost = [name for name in set(stored) if not any(works(name) for _ in range(3))]
print(json.dumps({"uploads": len(stored), "failed": len(results) - len(stored), "files": len(set(stored)), "lost": len(lost),
                  "longest_wait_s": round(max(seconds, default=0), 1)}))
