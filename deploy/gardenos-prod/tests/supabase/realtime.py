"""Stands in for Realtime: row changes and broadcasts over WebSockets."""

import base64
import contextlib
import hashlib
import json
import random
import struct
import sys
import threading
import time

import psycopg2
from common import Answer, Database, Service, claims, env, need

slot = "supabase_realtime_replication_slot"
# After this long without a database, the process that reads changes ends. Joined channels do not subscribe again.
GIVE_UP_S = 70


class Socket:
    """The server's side of a websocket (RFC 6455): texts, not split into frames."""

    def __init__(self, handler):
        accept = hashlib.sha1(handler.headers["Sec-WebSocket-Key"].encode() + b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11").digest()
        handler.wfile.write(b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: " +
                            base64.b64encode(accept) + b"\r\n\r\n")
        self.read, self.file = handler.rfile.read, handler.wfile
        self.lock = threading.Lock()

    def send(self, text, kind=1):
        data = text if isinstance(text, bytes) else text.encode()
        size = bytes([len(data)]) if len(data) < 126 else b"\x7e" + struct.pack("!H", len(data)) if len(data) < 65536 else b"\x7f" + struct.pack("!Q", len(data))
        with self.lock:
            self.file.write(bytes([0x80 | kind]) + size + data)

    def texts(self):
        while head := self.read(2):
            size = head[1] & 127
            if size > 125:
                size = int.from_bytes(self.read(2 if size == 126 else 8), "big")
            mask, data = self.read(4), self.read(size)
            data = bytes(byte ^ mask[at % 4] for at, byte in enumerate(data))
            if head[0] & 15 == 8:
                self.send(data, 8)
                return
            if head[0] & 15 == 9:
                self.send(data, 10)
            elif head[0] & 15 == 1:
                yield data.decode()


class Realtime(Service):
    port = 4000

    def __init__(self):
        need("DB_ENC_KEY", 16)
        need("SECRET_KEY_BASE", 64)
        need("METRICS_JWT_SECRET")
        self.secret = need("API_JWT_SECRET")
        self.database = Database("", host=env["DB_HOST"], port=env["DB_PORT"], user=env["DB_USER"], dbname=env["DB_NAME"],
                                 password=need("DB_PASSWORD"), sslmode="disable")
        # (socket, topic) -> the subscriber's role, the requested changes, and when it joined.
        self.joined = {}

    def run_entrypoint(self, program):
        """The image's entrypoint runs the programs `migrate` and `realtime`, and then starts `server`."""
        if program not in ("realtime", "server"):
            self.database.run("create table if not exists tenants(external_id text primary key, jwt_secret text)",
                              before=[(env["DB_AFTER_CONNECT_QUERY"],)])
        if program not in ("migrate", "server"):
            self.database.run("insert into _realtime.tenants values ('realtime-dev', '') on conflict do nothing")
        if program in ("migrate", "realtime"):
            sys.exit(0)

    def start(self):
        threading.Thread(target=self.listen, daemon=True).start()

    def answer(self, request):
        host = request.headers.get("Host", "").split(".")[0]
        if request.path == "/socket/websocket":
            key = request.headers.get("x-api-key") or request.one("apikey")
            if host != "realtime-dev":
                return Answer(404, {"error": "Tenant not found"})
            if not key or not claims(key, self.secret):
                return Answer(401, {"error": "The token provided is not a valid JWT" if key else "API key is missing"})
            return self.talk(Socket(request.handler), key)
        if request.path == "/api/ping":
            return Answer(200, {"message": "Success"})
        if not request.path.startswith("/api/tenants/realtime-dev"):
            return Answer(404, {})
        # Any valid token may manage tenants, including the anon key.
        if not claims(request.token(), self.secret):
            return Answer(403, {})
        if request.method == "DELETE":
            self.database.run("delete from _realtime.tenants")
            return Answer(204)
        [(tenants,)] = self.database.run("select count(*) from _realtime.tenants")
        return Answer(200 if tenants and self.healthy() else 503, {})

    def healthy(self):
        return super().healthy() and bool(self.database.run("select 1 from pg_publication where pubname = 'supabase_realtime'"))

    # ---- channels ----

    def talk(self, socket, key):
        with contextlib.suppress(OSError):
            for text in socket.texts():
                self.told(socket, key, json.loads(text))
        for place in [place for place in self.joined if place[0] is socket]:
            del self.joined[place]

    def told(self, socket, key, message):
        """Messages of the protocol's first version: an object each."""
        topic, event, payload = message["topic"], message["event"], message["payload"]
        answer = {"status": "ok", "response": {}}
        if event == "phx_join":
            who = claims(payload.get("access_token") or key, self.secret)
            wanted = payload.get("config", {}).get("postgres_changes") or []
            for at, change in enumerate(wanted):
                change["id"] = 1000 + at
            if who:
                self.joined[socket, topic] = who["role"], wanted, time.monotonic()
                answer["response"] = {"postgres_changes": wanted}
            else:
                answer = {"status": "error", "response": {"reason": "JwtSignatureError: Failed to validate JWT signature"}}
        elif event == "phx_leave":
            self.joined.pop((socket, topic), None)
        elif event == "broadcast":
            for other, where in list(self.joined):
                if where == topic and other is not socket:
                    self.say(other, topic, "broadcast", payload)
        if event != "access_token":
            self.say(socket, topic, "phx_reply", answer, message.get("ref"))
        if event == "phx_join" and answer["response"].get("postgres_changes"):
            self.say(socket, topic, "system", {"channel": topic.partition(":")[2], "extension": "postgres_changes",
                                               "message": "Subscribed to PostgreSQL", "status": "ok"})

    @staticmethod
    def say(socket, topic, event, payload, ref=None):
        with contextlib.suppress(OSError):
            socket.send(json.dumps({"topic": topic, "event": event, "payload": payload, "ref": ref}))

    # ---- changed rows ----

    def listen(self):
        """Polls a temporary slot, so changes are missed while disconnected. Like the real driver, it reconnects at once
        and backs off after each failed attempt."""
        pause, lost_at = 1.0, time.monotonic()
        while True:
            try:
                connection = self.database.connect()
            except psycopg2.Error as error:
                pause = random.uniform(min(pause, 10), min(3 * pause, 30))
                print(f"changes: {error}; again in {pause:.1f} s", file=sys.stderr, flush=True)
                time.sleep(pause)
                continue
            pause = 1.0
            if time.monotonic() - lost_at > GIVE_UP_S:
                self.forget_subscriptions(lost_at + GIVE_UP_S)
            try:
                with contextlib.closing(connection):
                    self.read_changes(connection)
            except psycopg2.Error as error:
                print(f"changes: {error}", file=sys.stderr, flush=True)
                lost_at = time.monotonic()
                time.sleep(random.uniform(0.1, 0.3))

    def forget_subscriptions(self, before: float) -> None:
        for _, wanted, since in list(self.joined.values()):
            if since < before:
                wanted.clear()

    def read_changes(self, connection):
        connection.autocommit = True
        with connection.cursor() as cursor:
            cursor.execute("select lsn from pg_create_logical_replication_slot(%s, 'wal2json', true)", [slot])
            print("changes: streaming from", cursor.fetchone()[0], file=sys.stderr, flush=True)
            while True:
                cursor.execute("select data from pg_logical_slot_get_changes(%s, null, null, 'format-version', '2', 'include-timestamp', 'true', "
                               "'include-transaction', 'false')", [slot])
                changes = cursor.fetchall()
                for (data,) in changes:
                    self.changed(cursor, json.loads(data))
                time.sleep(0 if changes else 0.5)

    def changed(self, cursor, change):
        kind = {"I": "INSERT", "U": "UPDATE", "D": "DELETE"}.get(change["action"])
        if not kind:
            return
        cursor.execute("select 1 from pg_publication_tables where pubname = 'supabase_realtime' and schemaname = %s and tablename = %s",
                       [change["schema"], change["table"]])
        if not cursor.fetchone():
            return
        columns = change.get("columns", [])
        data = {"schema": change["schema"], "table": change["table"], "type": kind, "commit_timestamp": change["timestamp"], "errors": None,
                "columns": [{"name": column["name"], "type": column["type"]} for column in columns],
                "record": {column["name"]: column["value"] for column in columns},
                "old_record": {column["name"]: column["value"] for column in change.get("identity", [])}}
        for (socket, topic), (role, wanted, _) in list(self.joined.items()):
            ids = [one["id"] for one in wanted if one["event"] in ("*", kind) and one.get("schema", "public") == change["schema"] and
                   one.get("table") in (None, "", "*", change["table"])]
            cursor.execute("select has_table_privilege(%s, format('%%I.%%I', %s::text, %s::text), 'select')", [role, change["schema"], change["table"]])
            if ids and cursor.fetchone()[0]:
                self.say(socket, topic, "postgres_changes", {"ids": ids, "data": data})
