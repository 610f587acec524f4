"""What the stand-ins for Supabase's services share: settings, tokens, a pool of connections, HTTP."""

import base64
import contextlib
import dataclasses
import hashlib
import hmac
import http.client
import http.server
import json
import os
import sys
import threading
import time
import urllib.parse
from collections.abc import Iterator

import psycopg2

env = os.environ


def value_or_file(key):
    """Reads a setting; as in PostgREST, "@" introduces a file name."""
    value = env[key]
    if value.startswith("@"):
        with open(value[1:]) as file:
            value = file.read().strip()
    return value


def need(key, length=None):
    value = env[key]
    if not value or (length and len(value) != length):
        sys.exit(f"{key} has {len(value)} characters")
    return value


def address(key):
    """An absolute URL: links are made of it."""
    value = env.get(key, "")
    url = urllib.parse.urlsplit(value)
    if url.scheme not in ("http", "https") or not url.netloc:
        sys.exit(f"{key} is not a URL: '{value}'")
    return value


# ---- tokens ------------------------------------------------------------------------------------------------


def signature(text, secret):
    return encoded(hmac.new(secret.encode(), text.encode(), hashlib.sha256).digest())


def token(claims, secret):
    text = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    return f"{text}.{signature(text, secret)}"


def claims(text, secret):
    """The claims of a token that is signed with the secret, else None."""
    try:
        head, body, signed = text.split(".")
        if hmac.compare_digest(signed, signature(f"{head}.{body}", secret)):
            return json.loads(base64.urlsafe_b64decode(body + "=" * (-len(body) % 4)))
    except ValueError:
        pass
    return None


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


# ---- the database ------------------------------------------------------------------------------------------


class Database:
    """A connection pool. `again` retries on a new connection, to imitate services that validate connections before
    use. A connection that has been idle for `idle_s` is not used again."""

    def __init__(self, dsn, again=True, idle_max=20, idle_s=float("inf"), connect_timeout=3, **more):
        self.dsn, self.again, self.idle_max, self.idle_s = dsn, again, idle_max, idle_s
        self.more = more | {"connect_timeout": connect_timeout}
        # Connections, with the time of their last use.
        self.idle = []
        self.lock = threading.Lock()

    def connect(self):
        return psycopg2.connect(self.dsn, **self.more)

    def reuse(self) -> psycopg2.extensions.connection | None:
        with self.lock:
            self.idle = [entry for entry in self.idle if time.monotonic() - entry[1] < self.idle_s]
            return self.idle.pop()[0] if self.idle else None

    def run(self, statement, *arguments, before=()):
        """Runs `before` and the statement in one transaction, and returns the statement's rows."""
        connection = self.reuse()
        if connection and self.again:
            with contextlib.suppress(psycopg2.OperationalError, psycopg2.InterfaceError):
                return self._run(connection, statement, arguments, before)
            connection = None
        return self._run(connection or self.connect(), statement, arguments, before)

    def _run(self, connection, statement, arguments, before):
        with self.transaction(connection) as cursor:
            for first in before:
                cursor.execute(*first)
            cursor.execute(statement, arguments)
            return cursor.fetchall() if cursor.description else None

    @contextlib.contextmanager
    def transaction(self, connection: psycopg2.extensions.connection | None = None) -> Iterator[psycopg2.extensions.cursor]:
        """Commits at the end of the block, and never retries."""
        connection = connection or self.reuse() or self.connect()
        with connection, connection.cursor() as cursor:
            yield cursor
        with self.lock:
            if len(self.idle) < self.idle_max:
                self.idle.append((connection, time.monotonic()))


# ---- HTTP --------------------------------------------------------------------------------------------------


@dataclasses.dataclass
class Request:
    method: str
    path: str
    query: list
    headers: http.client.HTTPMessage
    body: bytes
    # For services that take over the connection.
    handler: http.server.BaseHTTPRequestHandler = None

    def json(self):
        return json.loads(self.body or b"null")

    def one(self, name, default=None):
        return next((value for key, value in self.query if key == name), default)

    def token(self):
        kind, _, value = self.headers.get("Authorization", "").partition(" ")
        return value if kind.lower() == "bearer" else ""


@dataclasses.dataclass
class Answer:
    status: int
    body: object = None
    headers: dict = dataclasses.field(default_factory=dict)


class Service:
    """Base class of the stand-ins. A service is healthy if its database is writable."""

    database = None
    health_path = "/health"

    def start(self):
        pass

    def refuses(self):
        """Lists settings with which the real service starts but fails requests later."""
        return []

    def healthy(self):
        [(readable_only,)] = self.database.run("select pg_is_in_recovery()")
        return not readable_only

    def answer(self, request):
        if request.path == self.health_path:
            return Answer(200 if self.healthy() else 503, {})
        return Answer(404, {"message": f"no route {request.method} {request.path}"})

    def failed(self, error):
        """Returns the response to a database error."""
        return Answer(500, {"message": f"{type(error).__name__}: {str(error).strip()}"})


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    service = None

    def handle(self) -> None:
        # HAProxy resets idle connections.
        with contextlib.suppress(ConnectionResetError):
            super().handle()

    def handle_any(self):
        url = urllib.parse.urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
        request = Request(self.command, urllib.parse.unquote(url.path), urllib.parse.parse_qsl(url.query, keep_blank_values=True),
                          self.headers, body, self)
        try:
            answer = self.service.answer(request)
        except (psycopg2.Error, OSError, http.client.HTTPException) as error:
            answer = self.service.failed(error)
        if answer is None:
            self.close_connection = True
            return
        text = answer.body if isinstance(answer.body, bytes) else json.dumps(answer.body, default=str).encode()
        # On a connection that stays open, a body after 204 would be taken for the next response.
        text = b"" if answer.status == 204 else text
        self.send_response(answer.status)
        for name, value in ({"Content-Type": "application/json"} | answer.headers).items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(text)

    do_GET = do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_OPTIONS = handle_any

    def log_message(self, *_):
        """Logs nothing, because URLs can contain keys."""


def mapped(route, path):
    """Matches a path against a route such as "/object/{bucket}/{*name}". Returns the parameters, or None."""
    parts, found, wanted = path.strip("/").split("/"), {}, route.strip("/").split("/")
    for at, name in enumerate(wanted):
        if name.startswith("{*") and len(parts) > at:
            return found | {name[2:-1]: "/".join(parts[at:])}
        if at >= len(parts) or not name.startswith("{") and name != parts[at]:
            return None
        found[name[1:-1]] = parts[at]
    return found if len(parts) == len(wanted) else None
