"""The requests of scripts/smoke, which describes the options and passes the stack's settings in the environment."""

from __future__ import annotations

import argparse
import base64
import contextlib
import hmac
import http.client
import json
import os
import secrets
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
import uuid
from collections.abc import Callable
from typing import Any

import websocket

TABLE = "gardenos_smoke"
BUCKET = "gardenos-smoke"
# An application's triggers may keep the address of a deleted user, so each user gets another.
EMAIL = "gardenos-smoke{}@example.com"
# The SQLSTATEs with which an application's own rules reject a user or a file: bad data, constraints, RAISE.
OWN_RULES = ("22", "23", "P0")
# The role and the search path with which each service writes.
SESSIONS = {"auth": ("supabase_auth_admin", "auth"), "storage": ("service_role", "storage, public, extensions")}
PNG = base64.b64decode("iVBORw0KGgoAAAANSUhEUgAAAAgAAAAICAIAAABLbSncAAAADElEQVR4nGNgGB4AAADIAAGtQHYiAAAAAElFTkSuQmCC")
REQUEST_TIMEOUT_S = 15
# Realtime does not repeat every subscription that has failed, so each attempt uses a new connection.
LISTEN_S = 10


class Failure(Exception):
    """A service has responded, but not as an application expects."""


ERRORS = (Failure, OSError, ValueError, LookupError, TypeError, http.client.HTTPException, websocket.WebSocketException)


def expect(condition: object, problem: str) -> None:
    if not condition:
        raise Failure(problem)


def signed_token(user: str) -> str:
    """A token like Auth's, so that the other services can be tested without a user."""
    def encoded(data: bytes) -> str:
        return base64.urlsafe_b64encode(data).decode().rstrip("=")

    claims = {"sub": user, "role": "authenticated", "aud": "authenticated", "exp": int(time.time()) + 1800}
    text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return f"{text}.{encoded(hmac.digest(os.environ['JWT_SECRET'].encode(), text.encode(), 'sha256'))}"


class Smoke:
    """Each method with a service's name tests that service. It can be repeated, and returns what has worked."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.database = os.environ["POSTGRES_DB"] or "postgres"
        # PostgREST's default schema is the first.
        self.schema = os.environ["PGRST_DB_SCHEMAS"].split(",")[0].strip() or "public"
        self.table = f'"{self.schema}".{TABLE}'
        self.user = str(uuid.uuid4())
        self.token = signed_token(self.user)
        self.has_image = False

    def sql(self, statements: str) -> str:
        """Bypasses the services, so that a broken service does not fail the test of another."""
        # With another search_path, the owner of a schema could run code as the superuser.
        command = ["docker", "exec", "-i", "-e", "PGOPTIONS=-c search_path=pg_catalog,pg_temp", self.options.leader,
                   "psql", "-U", "postgres", "-XAtq", "-v", "ON_ERROR_STOP=1", "-d", self.database]
        try:
            result = subprocess.run(command, input=statements, capture_output=True, encoding="utf-8", check=False, timeout=60)
        except subprocess.TimeoutExpired as error:
            raise Failure("the database does not respond") from error
        expect(result.returncode == 0, result.stderr.strip())
        return result.stdout.strip()

    def request(self, method: str, path: str, body: object = None, token: str = "", headers: dict[str, str] | None = None) -> Any:
        """Sends a user's token with the public key, or else the service key. Raises Failure for an error status."""
        key = os.environ["ANON_KEY" if token else "SERVICE_ROLE_KEY"]
        headers = {"apikey": key, "Authorization": f"Bearer {token or key}", **(headers or {})}
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        if data:
            headers.setdefault("Content-Type", "application/json")
        request = urllib.request.Request(self.options.gateway + path, data, headers, method=method)
        try:
            with urllib.request.urlopen(request, timeout=REQUEST_TIMEOUT_S) as response:
                content = response.read()
                is_file = path.startswith("/storage/") and method == "GET"
                return content if is_file else json.loads(content or b"null")
        except urllib.error.HTTPError as error:
            raise Failure(f"{method} {path} returns {error.code}: {error.read(300).decode(errors='replace')}") from error

    def rejected(self, code: str, action: Callable[[], object], problem: str) -> None:
        """Requires that the action fails with this error code."""
        try:
            action()
        except Failure as error:
            expect(code in str(error), str(error))
        else:
            raise Failure(problem)

    def create_table(self) -> None:
        self.sql(f"""begin;
            drop table if exists {self.table};
            create table {self.table}(id uuid primary key, author uuid not null);
            alter table {self.table} enable row level security;
            create policy own on {self.table} to authenticated using (author = auth.uid());
            grant select, insert on {self.table} to authenticated;
            select 'alter publication supabase_realtime add table {self.table}' from pg_publication p where pubname = 'supabase_realtime'
                and not exists (select from pg_publication_tables where (pubname, tablename) = (p.pubname, '{TABLE}')) \\gexec
            notify pgrst, 'reload schema';
            commit;""")

    def remove_table(self) -> None:
        self.sql(f"drop table if exists {self.table}; notify pgrst, 'reload schema';")

    def gateway(self) -> str:
        self.rejected("returns 401", lambda: self.request("GET", "/auth/v1/health", headers={"apikey": "wrong"}), "a wrong API key is accepted")
        return "rejects a wrong API key"

    def triggers(self, schema: str) -> str:
        """The application's triggers on a service's tables. Storage has its own, with functions in its schema."""
        return self.sql(f"""select string_agg(tgname, ', ') from pg_trigger join pg_class c on c.oid = tgrelid join pg_proc p on p.oid = tgfoid
            where relnamespace = '{schema}'::regnamespace and not tgisinternal and tgenabled <> 'D' and pronamespace::regnamespace::text <> 'storage'""")

    def auth(self) -> str:
        self.request("GET", "/auth/v1/admin/users?per_page=1")
        triggers = self.triggers("auth")
        if triggers and not self.options.fire_triggers:
            return f"lists users; signing in is not tested, because a new user would fire your triggers ({triggers})"
        login = {"email": EMAIL.format("-" + secrets.token_hex(4)), "password": secrets.token_hex(16) + "aA1!"}
        try:
            self.request("POST", "/auth/v1/admin/users", {**login, "email_confirm": True})
        except Failure:
            row = f"users(id, email, raw_user_meta_data) values ('{uuid.uuid4()}', '{login['email']}', '{{}}')"
            if not triggers or not (rejection := self.rejection("auth", row)):
                raise
            expect(rejection.startswith(OWN_RULES), f"your triggers ({triggers}) cannot create a user: {rejection}")
            return f"lists users; signing in is not tested, because your triggers need more than an address ({rejection})"
        try:
            session = self.request("POST", "/auth/v1/token?grant_type=password", login, os.environ["ANON_KEY"])
        except Failure as error:
            expect("email_provider_disabled" in str(error) or "captcha_failed" in str(error), str(error))
            return "creates a user; signing in is not tested, because passwords are disabled or need a CAPTCHA"
        self.user = self.request("GET", "/auth/v1/user", token=session["access_token"])["id"]
        self.token = session["access_token"]
        return "creates a user, who signs in"

    def rejection(self, schema: str, row: str) -> str:
        """The services hide why the database rejects a new row. Returns the SQLSTATE and the message, or nothing if it does not."""
        role, search_path = SESSIONS[schema]
        try:
            self.sql(f"""\\set VERBOSITY verbose
                begin;
                set local session authorization {role};
                set local search_path = {search_path};
                insert into {row};
                rollback;""")
        except Failure as error:
            return str(error).partition("ERROR:")[2].strip().partition("\n")[0]
        return ""

    def remove_user(self) -> None:
        for user in self.sql(f"select id from auth.users where email like '{EMAIL.format('%')}'").split():
            try:
                self.request("DELETE", f"/auth/v1/admin/users/{user}")
            except Failure:
                # The application's rows may refer to the user, and the data is only a copy.
                if not self.options.fire_triggers:
                    raise

    def rest(self) -> str:
        path, row = f"/rest/v1/{TABLE}", {"id": str(uuid.uuid4()), "author": self.user}
        stranger = signed_token(str(uuid.uuid4()))
        self.request("POST", path, row, self.token)
        expect(self.request("GET", f"{path}?id=eq.{row['id']}", token=self.token) == [row], "the user cannot read the row that was written")
        expect(self.request("GET", path, token=stranger) == [], "another user can read the row in spite of the policy")
        self.rejected("42501", lambda: self.request("POST", path, {**row, "id": str(uuid.uuid4())}, stranger), "another user can write in spite of the policy")
        return "writes and reads a row, which the policy hides from another user"

    def realtime(self) -> str:
        url = f"ws{self.options.gateway.removeprefix('http')}/realtime/v1/websocket?apikey={os.environ['ANON_KEY']}&vsn=1.0.0"
        config = {"postgres_changes": [{"event": "INSERT", "schema": self.schema, "table": TABLE}]}
        last = "none"
        with contextlib.closing(websocket.create_connection(url, timeout=REQUEST_TIMEOUT_S, suppress_origin=True)) as socket:
            socket.send(json.dumps({"topic": f"realtime:{TABLE}", "event": "phx_join", "ref": "1", "join_ref": "1",
                                    "payload": {"config": config, "access_token": self.token}}))
            socket.settimeout(1)
            end = time.monotonic() + min(LISTEN_S, self.options.wait)
            while time.monotonic() < end:
                try:
                    message = json.loads(socket.recv())
                except websocket.WebSocketTimeoutException:
                    # Realtime confirms a subscription before it has a slot, and never delivers earlier rows.
                    self.sql(f"insert into {self.table} values (gen_random_uuid(), '{self.user}')")
                    continue
                if message["event"] == "postgres_changes" and message["payload"]["data"]["record"].get("author") == self.user:
                    return "delivers a new row on a WebSocket"
                last = json.dumps(message["payload"])
        raise Failure(f"no change arrives on the WebSocket; the last message was {last}")

    def storage(self) -> str:
        return self.upload() + (self.old_file() if self.options.old_file else "")

    def upload(self) -> str:
        self.request("GET", "/storage/v1/bucket")
        triggers = self.triggers("storage")
        if triggers and not self.options.fire_triggers:
            return f"lists buckets (uploading is not tested, because a file would fire your triggers: {triggers})"
        self.remove_bucket()
        path = f"/storage/v1/object/{BUCKET}/image.png"
        self.request("POST", "/storage/v1/bucket", {"id": BUCKET, "name": BUCKET})
        try:
            self.request("POST", path, PNG, headers={"Content-Type": "image/png"})
        except Failure:
            if not triggers or not (rejection := self.rejection("storage", f"objects(bucket_id, name) values ('{BUCKET}', 'other.png')")):
                raise
            expect(rejection.startswith(OWN_RULES), f"your triggers ({triggers}) cannot store a file: {rejection}")
            return f"creates a bucket (uploading is not tested, because your triggers reject the test's file: {rejection})"
        expect(self.request("GET", path) == PNG, "the downloaded file differs from the uploaded file")
        self.check_overwrite(path)
        self.has_image = True
        return "uploads and downloads a file"

    def check_overwrite(self, path: str) -> None:
        """The delay of deletions depends on Storage's internals, which another version may change."""
        if os.environ["STORAGE_S3_ENDPOINT"]:
            return
        risk = "so a change of leader during an overwrite can destroy the file"
        version = self.sql(f"select version from storage.objects where bucket_id = '{BUCKET}'")
        self.request("POST", path, PNG, headers={"Content-Type": "image/png", "x-upsert": "true"})
        script = 'cd "$FILE_STORAGE_BACKEND_PATH" && grep -rqsF "$0" deletions && find "$GLOBAL_S3_BUCKET/$TENANT_ID/$1" -type f | grep -qF "$0"'
        try:
            result = subprocess.run(["docker", "exec", self.options.storage, "sh", "-c", script, version, BUCKET], check=False, timeout=60)
        except subprocess.TimeoutExpired as error:
            raise Failure("Storage's container does not respond") from error
        expect(result.returncode == 0, f"the deletions of this version of Storage are not delayed, {risk}; see STORAGE_IMAGE and NODE_OPTIONS")

    def old_file(self) -> str:
        """Tries several files, because the old server may have lost some itself."""
        names = self.sql(f"select bucket_id || '/' || name from storage.objects where bucket_id <> '{BUCKET}' order by created_at limit 5").splitlines()
        for name in names:
            with contextlib.suppress(Failure):
                self.request("GET", f"/storage/v1/object/{urllib.parse.quote(name)}")
                return ", and downloads an earlier file"
        expect(not names, f"earlier files cannot be downloaded: {', '.join(names)}")
        return ""

    def remove_bucket(self) -> None:
        if self.sql(f"select 1 from storage.objects where bucket_id = '{BUCKET}'"):
            self.request("DELETE", f"/storage/v1/object/{BUCKET}", {"prefixes": ["image.png"]})
        if self.sql(f"select 1 from storage.buckets where id = '{BUCKET}'"):
            self.request("DELETE", f"/storage/v1/bucket/{BUCKET}")

    def imgproxy(self) -> str:
        if not self.has_image:
            return "not tested without an uploaded image"
        expect(self.request("GET", f"/storage/v1/render/image/authenticated/{BUCKET}/image.png?width=4&height=4"), "the resized image is empty")
        return "resizes the uploaded image"

    def meta(self) -> str:
        rows = self.request("POST", "/pg/query", {"query": "select current_database() as name, pg_is_in_recovery() as standby"})
        expect(rows == [{"name": self.database, "standby": False}], f"the query does not reach {self.database} on the primary: {rows}")
        return "runs a query on the primary"

    def studio(self) -> str:
        login = base64.b64encode(f"{os.environ['DASHBOARD_USERNAME']}:{os.environ['DASHBOARD_PASSWORD']}".encode()).decode()
        self.request("GET", "/api/platform/profile", headers={"Authorization": f"Basic {login}"})
        return "responds to the dashboard's user"


def passes(service: str, test: Callable[[], str], wait_s: float) -> bool:
    """Repeats the test with growing pauses, because services reconnect after a switchover and cache the schema."""
    end, pause = time.monotonic() + wait_s, 0.25
    while True:
        try:
            print(f"    {service}: {test()}", flush=True)
            return True
        except ERRORS as error:
            reason = error if isinstance(error, Failure) else repr(error)
            if time.monotonic() + pause >= end:
                print(f"    {service} FAILED: {reason}", flush=True)
                return False
            # The last pause that grows, so this is printed once. During a move, clients wait meanwhile.
            if pause == 4:
                print(f"    {service} is tried for {end - time.monotonic():.0f} s more: {reason}", flush=True)
        time.sleep(pause)
        pause = min(2 * pause, 5)


def clean_up(action: Callable[[], None]) -> None:
    try:
        action()
    except ERRORS as error:
        print(f"    warning: the test could not remove its data; the next run tries again: {error}", flush=True)


def failed_services(smoke: Smoke, services: list[str], wait_s: float) -> list[str]:
    if "gateway" in services and not passes("gateway", smoke.gateway, wait_s):
        return ["gateway"]
    tests = {"auth": smoke.auth, "rest": smoke.rest, "realtime": smoke.realtime, "storage": smoke.storage,
             "imgproxy": smoke.imgproxy, "meta": smoke.meta, "studio": smoke.studio}
    leftovers = {"auth": smoke.remove_user, "storage": smoke.remove_bucket}
    failed: list[str] = []
    with contextlib.ExitStack() as afterwards:
        if "rest" in services or "realtime" in services:
            afterwards.callback(clean_up, smoke.remove_table)
            smoke.create_table()
        for service in (name for name in tests if name in services):
            if service in leftovers:
                afterwards.callback(clean_up, leftovers[service])
            needed = {"imgproxy": "storage", "studio": "meta"}.get(service)
            if needed and (needed in failed or needed not in services):
                print(f"    {service}: not tested without {needed}", flush=True)
            elif not passes(service, tests[service], wait_s):
                failed.append(service)
    return failed


def main() -> None:
    parser = argparse.ArgumentParser(prog="smoke", usage="see scripts/smoke --help")
    for name in ("--leader", "--storage", "--services", "--gateway"):
        parser.add_argument(name, required=True)
    for name in ("--fire-triggers", "--old-file"):
        parser.add_argument(name, action="store_true")
    parser.add_argument("--wait", type=float, required=True)
    options = parser.parse_args()
    # The keys must not pass through a proxy of the environment.
    os.environ["no_proxy"] = "*"
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        failed = failed_services(Smoke(options), options.services.split(), options.wait)
    except Failure as error:
        sys.exit(f"error: cannot create the table {TABLE}: {error}")
    if failed:
        sys.exit(f"error: the smoke test failed for {', '.join(failed)}; see scripts/compose logs {' '.join(failed)}")


if __name__ == "__main__":
    main()
