#!/usr/bin/python3
"""Tests what users notice when the services lose their database, and the deletion of files. Runs in on_loopback.py.

    interrupted.py STACK SOCKET
"""

import base64
import json
import os
import pathlib
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator

from loopback import read_settings

stack, volume = pathlib.Path(sys.argv[1]), pathlib.Path(os.environ["FILES"])
key = read_settings(stack / ".env.production")["SERVICE_ROLE_KEY"]
OBJECTS = "/storage/v1/object/drafts"


def sql(statements: str) -> str:
    return subprocess.check_output(["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-h", sys.argv[2], "-U", "postgres", "crm"], input=statements, text=True)


def call(method: str, path: str, body: object = None, token: str = key) -> tuple[int, object]:
    headers = {"apikey": key, "Authorization": f"Bearer {token}", "x-upsert": "true"}
    # Like real clients, send a GET without a body: HAProxy repeats no request whose body arrives after its headers.
    data = None if body is None else json.dumps(body).encode()
    try:
        with urllib.request.urlopen(urllib.request.Request(os.environ["GATEWAY"] + path, data, headers, method=method), timeout=60) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        return error.code, None


def with_lost_commit(table: str, path: str, body: object, method: str = "POST") -> int:
    sql(f"""create function vanish() returns trigger language plpgsql as 'begin perform pg_terminate_backend(pg_backend_pid()), pg_sleep(9); end';
        create constraint trigger vanish after insert or update on {table} initially deferred for each row execute function vanish()""")
    status, _ = call(method, path, body)
    sql(f"drop trigger vanish on {table}; drop function vanish")
    return status


def check_auth() -> Iterator[str]:
    _, session = call("POST", "/auth/v1/signup", {"email": "patient@example.org", "password": "0123456789"})
    call("GET", "/auth/v1/user", token=session["access_token"])
    if not sql("select pid from pg_stat_activity where usename = 'supabase_auth_admin'"):
        yield "Auth keeps no connection, so it opens five for each request"
    sql("select pg_terminate_backend(pid, 5000) from pg_stat_activity where usename = 'supabase_auth_admin'")
    if (status := call("GET", "/auth/v1/user", token=session["access_token"])[0]) != 200:
        yield f"getUser() on a lost connection returns {status}, which leads to the login page"
    if (status := with_lost_commit("auth.refresh_tokens", "/auth/v1/token?grant_type=refresh_token", session)) != 503:
        yield f"a refresh without the database returns {status}, which signs the user out"


def after_purge(rows: str, due: float) -> set[str]:
    """Returns the contents of the files that remain."""
    settings = {"FILE_STORAGE_BACKEND_PATH": str(volume), "GLOBAL_S3_BUCKET": "gardenos", "TENANT_ID": "gardenos"}
    subprocess.run(["node", stack / "runtime/storage/purge.cjs", str(due)], input=rows, text=True, env=os.environ | settings, capture_output=True, check=False)
    return {json.loads(file.read_text()) for file in volume.glob("gardenos/gardenos/drafts/*/*")}


def check_files() -> Iterator[str]:
    begin, query = time.time() - 1, (stack / "storage/objects.sql").read_text()
    call("POST", "/storage/v1/bucket", {"id": "drafts", "name": "drafts"})
    call("POST", f"{OBJECTS}/a", "committed")
    earlier = sql(query)
    if with_lost_commit("storage.objects", f"{OBJECTS}/a", "interrupted") != 500 or call("GET", f"{OBJECTS}/a") != (200, "committed"):
        yield "an interrupted overwrite destroys the file"
        return
    call("POST", f"{OBJECTS}/b", "later")
    kept = {"committed", "later"}
    for case, rows, due in (("before the stated time", sql(query), begin), ("without a response of the database", "", time.time() + 1)):
        if after_purge(rows, due) != kept | {"interrupted"}:
            yield f"files are deleted {case}"
    for case, rows in (("the current", sql(query)), ("a restored", earlier), ("an empty", "end\n")):
        call("POST", f"{OBJECTS}/c", "deleted")
        call("DELETE", OBJECTS, {"prefixes": ["c"]})
        if (found := after_purge(rows, time.time() + 1)) != kept:
            yield f"beside {case} database, the clean-up leaves {found}"


def check_resumable() -> Iterator[str]:
    """After an error, a client asks for the offset. If that is the file's size, it reports success."""
    metadata = ",".join(f"{name} {base64.b64encode(value).decode()}" for name, value in (("bucketName", b"drafts"), ("objectName", b"large")))
    start = urllib.request.Request(os.environ["GATEWAY"] + "/storage/v1/upload/resumable", b"", {"apikey": key, "Upload-Metadata": metadata})
    with urllib.request.urlopen(start, timeout=60) as response:
        upload = response.headers["Location"]
    failure = with_lost_commit("storage.objects", upload, "content", "PATCH")
    try:
        urllib.request.urlopen(urllib.request.Request(os.environ["GATEWAY"] + upload, headers={"apikey": key}, method="HEAD"), timeout=60).close()
        yield "a resumable upload without a row is reported as complete"
    except urllib.error.HTTPError as error:
        if (failure, error.code) != (500, 404):
            yield f"a failed resumable upload returns {failure}, and then {error.code}"


def check_refusal() -> Iterator[str]:
    def serves_next_request(*options: str) -> bool:
        return subprocess.run(["node", *options, stack / "tests/refused-upload.cjs"], check=False, timeout=120).returncode == 0

    if serves_next_request():
        yield "the imitation of a refused upload lacks Storage's fault"
    if not serves_next_request(f"--require={stack}/runtime/storage/discard-bodies.cjs"):
        yield "a refused upload makes the next request hang"


if wrong := [*check_auth(), *check_files(), *check_resumable(), *check_refusal()]:
    sys.exit("\n".join(wrong))
print("    a lost commit costs no file and no session; beside a current, restored or empty database, only deleted files are purged")
