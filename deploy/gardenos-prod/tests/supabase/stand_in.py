#!/usr/bin/python3
"""Stands in for one of Supabase's services, named by STAND_IN, in tests of the production stack.

Like the real service, it reads the compose file's variables and files, connects with the same address, role and TLS
mode, creates its tables, verifies tokens, and serves the official clients and the health check. It exits at startup if
the database is unavailable or read-only.

With --accepts it only reports the settings that the real service would reject; see accepts.py.
"""

import hmac
import http.server
import json
import os
import signal
import sys
import threading
import urllib.request

from auth import Auth
from common import (
    Answer,
    Database,
    Handler,
    Service,
    address,
    claims,
    env,
    need,
    signature,
)
from realtime import Realtime
from rest import Rest
from storage import Storage


class Imgproxy(Service):
    def __init__(self):
        self.port = int(env["IMGPROXY_BIND"].removeprefix(":"))

    def healthy(self):
        # On Kubernetes, files are only in a bucket.
        return "KUBERNETES_SERVICE_HOST" in env or os.path.isdir(env["IMGPROXY_LOCAL_FILESYSTEM_ROOT"] + "var/lib/storage")


class Meta(Service):
    def __init__(self):
        self.port = int(env["PG_META_PORT"])
        self.key = need("CRYPTO_KEY")
        # The real service expects a certificate's text in PG_META_DB_SSL_ROOT_CERT, not a path. If unset, it uses
        # Node's CAs.
        if "PG_META_DB_SSL_ROOT_CERT" in env:
            sys.exit("PG_META_DB_SSL_ROOT_CERT: this stand-in does not know it")
        self.database = Database("", host=env["PG_META_DB_HOST"], port=env["PG_META_DB_PORT"], user=env["PG_META_DB_USER"],
                                 dbname=env["PG_META_DB_NAME"], password=need("PG_META_DB_PASSWORD"),
                                 sslmode=env["PG_META_DB_SSL_MODE"], sslrootcert=env["NODE_EXTRA_CA_CERTS"])

    def answer(self, request):
        if request.path != "/query":
            return super().answer(request)
        if "x-connection-encrypted" not in request.headers:
            return Answer(200, self.database.run(f"select coalesce(json_agg(t), '[]') from ({request.json()['query']}) t")[0][0])
        # Studio sends a connection string protected by the shared key. The real service then connects without TLS.
        place, _, signed = request.headers.get("x-connection-encrypted", "").rpartition(" ")
        if not hmac.compare_digest(signed, signature(place, self.key)):
            return Answer(401, {})
        return Answer(200, Database(place, sslmode="disable").run(request.json()["query"]))


class Studio(Service):
    port = 3000
    health_path = "/api/platform/profile"

    def __init__(self):
        for key in ("SUPABASE_ANON_KEY", "SUPABASE_SERVICE_KEY"):
            if not claims(need(key), need("AUTH_JWT_SECRET")):
                sys.exit(f"{key} is not signed with AUTH_JWT_SECRET")
        address("SUPABASE_PUBLIC_URL")
        if env["ENABLED_FEATURES_LOGS_ALL"] != "false":
            sys.exit("there is no analytics service for the log pages")

    def refuses(self):
        folder = env.get("SNIPPETS_MANAGEMENT_FOLDER")
        if not folder or not os.access(folder, os.W_OK):
            yield "the SQL editor cannot save: SNIPPETS_MANAGEMENT_FOLDER"

    def healthy(self):
        # Its SQL editor goes through meta, with the address and the role that it was given.
        place = (f"postgresql://{env['POSTGRES_USER_READ_WRITE']}:{env['POSTGRES_PASSWORD']}@{env['POSTGRES_HOST']}:"
                 f"{env['POSTGRES_PORT']}/{env['POSTGRES_DB']}")
        request = urllib.request.Request(
            env["STUDIO_PG_META_URL"] + "/query", json.dumps({"query": "select pg_is_in_recovery()"}).encode(),
            {"x-connection-encrypted": place + " " + signature(place, need("PG_META_CRYPTO_KEY"))})
        with urllib.request.urlopen(request, timeout=5) as answer:
            return json.load(answer) == [[False]]


SERVICES = {"auth": Auth, "rest": Rest, "realtime": Realtime, "storage": Storage, "imgproxy": Imgproxy, "meta": Meta,
            "studio": Studio}


def probe(url):
    """A health check of the real image's program."""
    try:
        with urllib.request.urlopen(url, timeout=4):
            sys.exit(0)
    except OSError as error:
        sys.exit(str(error))


def main():
    program = os.path.basename(sys.argv[0])
    if program == "postgrest" and sys.argv[1:] == ["--ready"]:
        if Rest.unaskable():
            sys.exit(Rest.unaskable())
        probe(f"http://localhost:{env['PGRST_ADMIN_SERVER_PORT']}/ready")
    if program == "imgproxy" and sys.argv[1:] == ["health"]:
        probe(f"http://localhost{env['IMGPROXY_BIND']}/health")
    # PID 1 ignores signals for which it has no handler.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    Handler.service = SERVICES[env["STAND_IN"]]()
    if "--accepts" in sys.argv:
        sys.exit("\n".join(Handler.service.refuses()) or 0)
    if isinstance(Handler.service, Realtime):
        Handler.service.run_entrypoint(program)
    Handler.service.start()
    ports = [Handler.service.port]
    if hasattr(Handler.service, "admin_port"):
        ports.append(Handler.service.admin_port)
    # Outside containers, the stand-ins share one machine and need distinct ports.
    moved = json.loads(env.get("STAND_IN_PORTS", "{}"))
    servers = [http.server.ThreadingHTTPServer(("127.0.0.1" if moved else "", moved.get(str(port), port)), Handler) for port in ports]
    for server in servers[1:]:
        threading.Thread(target=server.serve_forever, daemon=True).start()
    print(f"stands in for {env['STAND_IN']}", flush=True)
    servers[0].serve_forever()


main()
