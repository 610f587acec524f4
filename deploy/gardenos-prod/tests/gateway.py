#!/usr/bin/python3
"""Tests the gateway's configuration in a real HAProxy on loopback, in front of echo servers.

    gateway.py RUNTIME_GATEWAY SETTINGS [PART...]

RUNTIME_GATEWAY is the output of scripts/configure, and SETTINGS its .env.production. With PARTs, the test only checks
that the gateway serves exactly these.
"""

import base64
import contextlib
import http.client
import pathlib
import re
import shutil
import socket
import sys
import tempfile
import time
import urllib.parse
from collections.abc import Iterator

from loopback import ask, haproxy, read_settings, rejected_addresses

settings = read_settings(sys.argv[2])
anon, service = settings["ANON_KEY"], settings["SERVICE_ROLE_KEY"]
publishable, secret = settings.get("SUPABASE_PUBLISHABLE_KEY", "none"), settings.get("SUPABASE_SECRET_KEY", "none")


def key(value, token=None):
    return {"apikey": value} | ({"Authorization": f"Bearer {token}"} if token else {})


password = {"Authorization": "Basic " + base64.b64encode(
    f"{settings['DASHBOARD_USERNAME']}:{settings['DASHBOARD_PASSWORD']}".encode()).decode()}

# Access rules: method, path, headers, expected status, and the service and path that the request reaches.
requests = [
    # Any path outside the API goes to Studio, which requires its password.
    ("GET", "/", {}, 401, None),
    ("GET", "/", password, 200, "studio /"),
    ("GET", "/graphql/v1x", {}, 401, None),
    ("GET", "/graphql/v1x", key(service), 401, None),
    ("GET", "/graphql/v1/schema", {}, 401, None),
    ("GET", "/graphql/v1/schema", key(anon), 200, "rest /rpc/graphql"),
    ("POST", "/graphql/v1", key(anon), 200, "rest /rpc/graphql"),
    ("GET", "/rest/v1x", {}, 401, None),
    ("GET", "/auth/v1", {}, 401, None),
    ("GET", "/realtime/v1", {}, 401, None),
    ("GET", "/storage/v1x/", {}, 401, None),
    ("POST", "/api/mcp", password, 403, None),
    # Realtime's management API is blocked for every key and every spelling of the path.
    *(("DELETE", path, key(which), 403, None) for which in (anon, service) for path in (
        "/realtime/v1/api/tenants/realtime-dev", "/realtime/v1/api//tenants/realtime-dev",
        "/realtime/v1/api/%74enants/realtime-dev", "/realtime/v1/api/tenants", "/realtime/v1/api/openapi")),
    ("PUT", "/realtime/v1/api/broadcast/../tenants/realtime-dev", key(anon), 400, None),
    ("PUT", "/realtime/v1/api/broadcast/%2e%2E/tenants/realtime-dev", key(anon), 400, None),
    ("GET", "/realtime/v1/api/ping", {}, 401, None),
    ("GET", "/realtime/v1/api/ping", key(anon), 200, "realtime /api/ping"),
    ("POST", "/realtime/v1/api/broadcast", key(anon), 200, "realtime /api/broadcast"),
    ("POST", "/realtime/v1/api/broadcast/room/events/hello", key(anon), 200, "realtime /api/broadcast/room/events/hello"),
    ("GET", "/realtime/v1/websocket", {}, 401, None),
    ("GET", f"/realtime/v1/websocket?apikey={anon}&vsn=1.0.0", {}, 200, "realtime /socket/websocket"),
    # The list of all tables is for the service key; a table is for both.
    ("GET", "/rest/v1/", key(anon), 403, None),
    ("GET", "/rest/v1/", key(service), 200, "rest /"),
    ("GET", "/rest/v1/customers", {}, 401, None),
    ("GET", "/rest/v1/customers", key("wrong"), 401, None),
    ("GET", "/rest/v1/customers", key(anon), 200, "rest /customers"),
    ("GET", "/auth/v1/settings", {}, 401, None),
    ("GET", "/auth/v1/settings", key(anon), 200, "auth /settings"),
    ("GET", "/auth/v1/verify?token=x", {}, 200, "auth /verify"),
    ("GET", "/storage/v1/object/public/a/b.png", {}, 200, "storage /object/public/a/b.png"),
    ("GET", "/pg/tables", key(anon), 403, None),
    ("GET", "/pg/tables", key(secret), 200, "meta /tables"),
    ("GET", "/pg/tables", key(service), 200, "meta /tables"),
]

# Path, request headers, and the Authorization header that the service receives.
tokens = [
    ("/rest/v1/customers", key(anon), anon),
    ("/rest/v1/customers", key(anon, "of.a.user"), "of.a.user"),
    # Opaque keys are mapped to tokens.
    ("/rest/v1/customers", key(publishable), anon),
    ("/rest/v1/customers", key(publishable, publishable), anon),
    ("/rest/v1/customers", key(secret, secret), service),
    ("/rest/v1/customers", key(publishable, "of.a.user"), "of.a.user"),
    ("/auth/v1/admin/users", key(secret, secret), service),
    ("/storage/v1/bucket", key(secret, secret), service),
    ("/storage/v1/bucket", key(publishable, publishable), anon),
]


def check_requests(port):
    for method, path, headers, wanted, reached in requests:
        status, _, seen = ask(port, method, path, headers)
        got = f"{seen['service']} {seen['path']}" if "service" in seen else None
        if (status, got) != (wanted, reached):
            yield f"{method} {path[:70]}: {status}, reached {got}; wanted {wanted}, {reached}"


def check_tokens(port):
    for headers in ({}, key("wrong")):
        if "apikey" not in ask(port, "GET", "/rest/v1/customers", headers)[2].get("message", ""):
            yield "a refusal does not say that it is about the key"
    for path, headers, wanted in tokens:
        _, _, seen = ask(port, "GET", path, headers)
        if seen.get("headers", {}).get("authorization") != f"Bearer {wanted}":
            yield f"{path}: the wrong token reaches the service"
    for which, wanted in ((publishable, anon), (anon, anon)):
        _, _, seen = ask(port, "GET", f"/realtime/v1/websocket?apikey={which}")
        if seen.get("headers", {}).get("x-api-key") != wanted:
            yield "Realtime does not get the token of a websocket's key"
    _, _, seen = ask(port, "GET", "/", password)
    if "authorization" in seen.get("headers", {"authorization": ""}):
        yield "Studio sees the dashboard's password"
    _, _, seen = ask(port, "GET", "/storage/v1/s3/a", {"Authorization": "AWS4-HMAC-SHA256 Credential=x"})
    if not seen.get("headers", {}).get("authorization", "").startswith("AWS4"):
        yield "the signature of an S3 client does not reach Storage"


def check_browsers(port):
    """A page of another origin, as supabase-js in a browser is."""
    wishes = "authorization,apikey,content-type,x-client-info,x-supabase-api-version"
    asks = {"Origin": "http://localhost:3000", "Access-Control-Request-Method": "PATCH", "Access-Control-Request-Headers": wishes}
    for path in ("/auth/v1/token", "/rest/v1/customers", "/storage/v1/object/a/b", "/graphql/v1", "/realtime/v1/api/broadcast"):
        status, headers, _ = ask(port, "OPTIONS", path, asks)
        if not 200 <= status < 300 or headers.get("access-control-allow-headers") != wishes or \
                "PATCH" not in headers.get("access-control-allow-methods", "") or headers.get("access-control-allow-origin") != "*":
            yield f"the preflight for {path} fails: {status} {headers}"
        for sent in ({}, key(anon)):
            _, headers, _ = ask(port, "GET", path, {"Origin": "http://localhost:3000"} | sent)
            if headers.get("access-control-allow-origin") != "*" or "access-control-allow-credentials" in headers:
                yield f"a page cannot read the answer of {path}, or may send cookies along"
    _, headers, _ = ask(port, "OPTIONS", "/api/platform/profile", asks)
    if "access-control-allow-origin" in headers:
        yield "pages of other origins may use Studio"
    # Resumable uploads use OPTIONS to query capabilities; that is not a preflight request.
    if ask(port, "OPTIONS", "/storage/v1/upload/resumable")[2].get("service") != "storage":
        yield "OPTIONS of an upload does not reach Storage"


def check_other_sites(port: int) -> Iterator[str]:
    """A browser adds the dashboard's password to the requests of any page. Older browsers send no Sec-Fetch-Site."""
    own, other = "https://garden.example.net", "https://other.example.org"
    for method, origin, site, wanted in (
            ("POST", other, "cross-site", 403), ("POST", "https://app.example.net", "same-site", 403), ("DELETE", other, "cross-site", 403),
            ("POST", other, None, 403), ("POST", "null", None, 403), ("POST", f"{own}.example.org", None, 403), ("POST", f"{own}:3000", None, 403),
            ("POST", own, "same-origin", 200), ("POST", own, None, 200),
            # A proxy that replaces Host, a script, and a link.
            ("POST", "https://public.example.net", "same-origin", 200), ("POST", None, None, 200), ("GET", None, "cross-site", 200)):
        headers = {name: value for name, value in (("Host", "garden.example.net"), ("Origin", origin), ("Sec-Fetch-Site", site)) if value}
        status, _, seen = ask(port, method, "/api/platform/pg-meta/default/query", password | headers)
        if (status, "service" in seen) != (wanted, wanted == 200):
            yield f"{method} to Studio from {origin} ({site}): {status}; wanted {wanted}"
    for path in ("/auth/v1/token", "/auth/v1/callback", "/rest/v1/customers", "/storage/v1/object/a/b"):
        if ask(port, "POST", path, key(anon) | {"Origin": other, "Sec-Fetch-Site": "cross-site"})[0] != 200:
            yield f"an application on another site cannot use {path}"


def check_idle(port: int) -> Iterator[str]:
    """The proxy in front must close an idle connection first, or a request that it sends just then fails."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        for pause in (0, 12):
            time.sleep(pause)
            connection.request("GET", "/auth/v1/settings", headers=key(anon))
            connection.getresponse().read()
    except ConnectionError:
        yield "an idle connection is closed within 12 s"
    connection.close()
    # The shorter one applies. The manual sets the balancer to 300 s, which is too long to wait for.
    frontend = (pathlib.Path(sys.argv[1]) / "20-gateway.cfg").read_text().partition("\nfrontend gateway")[2].partition("\nbackend ")[0]
    for name in ("client", "http-keep-alive"):
        found = re.search(rf"timeout {name} (\d+)s", frontend)
        if not found or int(found[1]) <= 300:
            yield f"timeout {name} is not longer than the balancer's"


def check_files(port):
    """Studio has the same origin, so no file that somebody uploaded may run script there."""
    for kind, sandboxed in (("image/svg+xml", True), ("text/html; charset=utf-8", True), ("application/xhtml+xml", True),
                            ("text/xml", True), ("image/png", False), ("application/pdf", False),
                            ("application/vnd.openxmlformats-officedocument.spreadsheetml.sheet", False)):
        _, headers, _ = ask(port, "GET", "/storage/v1/object/public/a/b?type=" + urllib.parse.quote(kind))
        if ("sandbox" in headers.get("content-security-policy", "")) != sandboxed:
            yield f"{kind}: {'may run script' if sandboxed else 'is sandboxed'}"
        if headers.get("x-content-type-options") != "nosniff":
            yield f"{kind}: a browser may guess another type"


def check_uploads(port: int) -> Iterator[str]:
    """Storage refuses an upload before it has read the body. If it then closes the connection, the response is lost."""
    if ask(port, "POST", "/storage/v1/object/a/b")[2]["headers"].get("connection") == "close":
        yield "Storage is asked to close the connection after its response"


def is_limited(port: int, address: str) -> bool:
    """Sends 1,500 requests, with their number in place of {} in the address. They are pipelined, so that even a busy machine exceeds the limit."""
    request = f"OPTIONS /rest/v1/a HTTP/1.1\r\nHost: a\r\nAccess-Control-Request-Method: GET\r\nX-Forwarded-For: {address}\r\n"
    for first in range(0, 1500, 100):
        with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port), 30) as connection:
            connection.sendall(("\r\n".join(request.format(first + n) for n in range(100)) + "Connection: close\r\n\r\n").encode())
            while connection.recv(65536):
                pass
    return ask(port, "GET", "/auth/v1/settings", {"X-Forwarded-For": address.format(1500)})[0] == 429


def check_limit(port):
    """Behind a TLS proxy, all clients share its address. One busy client must not block the others."""
    other = {"X-Forwarded-For": "198.51.100.2"}
    forged = key(service) | {"X-Forwarded-For": "198.51.100.9, 198.51.100.3", "X-Real-IP": "198.51.100.9"}
    if ask(port, "GET", "/auth/v1/settings", forged)[2]["headers"].get("x-real-ip") != "198.51.100.3":
        yield "a client can choose the address that Auth's limits count"
    if not is_limited(port, "198.51.100.1"):
        yield "no limit for one address"
    if not rejected_addresses():
        yield "scripts/watch cannot see the rejections"
    if ask(port, "GET", "/auth/v1/settings", other)[0] == 429:
        yield "one busy client behind the proxy shuts out the others"


def check_ipv6_limit(port: int) -> Iterator[str]:
    """A client can choose any address of its /64. A proxy may also write IPv4 addresses in IPv6's form."""
    before = rejected_addresses()
    for busy, other in (("2001:db8:0:1::1", "2001:db8:0:2::1"), ("2001:db8:0:3::{}", "2001:db8:0:4::1"), ("::ffff:198.51.100.4", "::ffff:198.51.100.5")):
        if not is_limited(port, busy):
            yield f"no limit for {busy}"
        if ask(port, "GET", "/auth/v1/settings", {"X-Forwarded-For": other})[0] == 429:
            yield f"{busy} shuts out {other}"
    if rejected_addresses() != before + 3:
        yield f"scripts/watch sees {rejected_addresses() - before} of 3 rejected clients"


def on_kubernetes() -> Iterator[str]:
    """With the file that deploy/kubernetes/gardenos/prepare adds."""
    with tempfile.TemporaryDirectory() as directory:
        shutil.copytree(sys.argv[1], directory, dirs_exist_ok=True)
        (pathlib.Path(directory) / "12-kubernetes.cfg").write_text("global\n    setenv GARDENOS_KUBERNETES yes\n    setenv GARDENOS_BALANCER 127.0.0.1\n")
        with haproxy(directory) as port:
            for check in (check_requests, check_other_sites, check_idle, check_limit, check_ipv6_limit):
                yield from (f"on Kubernetes: {line}" for line in check(port(8000)))


def check_parts(port, parts):
    for part, path in {"auth": "/auth/v1/settings", "rest": "/rest/v1/customers", "realtime": "/realtime/v1/websocket",
                       "storage": "/storage/v1/bucket", "meta": "/pg/tables", "studio": "/"}.items():
        status, headers, seen = ask(port, "GET", path, password if part == "studio" else key(service))
        if part in parts and status != 200:
            yield f"{part} is enabled, and {path} is answered with {status}"
        if part not in parts and (status != 404 or "not enabled" not in seen.get("message", "")):
            yield f"{part} is disabled, and {path} is answered with {status} {seen}"
        if part not in ("meta", "studio") and headers.get("access-control-allow-origin") != "*":
            yield f"a page cannot read what the gateway says of {part}"


def main():
    if sys.argv[3:]:
        with haproxy(sys.argv[1]) as port:
            wrong = list(check_parts(port(8000), sys.argv[3:]))
        print(f"    gateway: {' '.join(sys.argv[3:])}, and nothing else" if not wrong else "\n".join(wrong))
        sys.exit(bool(wrong))
    with haproxy(sys.argv[1]) as port:
        # The rate limit is tested last, because that exhausts it for this address.
        checks = check_requests, check_tokens, check_browsers, check_other_sites, check_idle, check_files, check_uploads, check_limit, check_ipv6_limit
        wrong = [line for check in checks for line in check(port(8000))]
    wrong += on_kubernetes()
    print(*wrong, sep="\n", end="\n" if wrong else "")
    if wrong:
        sys.exit(f"the gateway: {len(wrong)} answers are wrong")
    print(f"    gateway: {len(requests) + len(tokens)} requests, preflights, other sites, uploaded files, limits: as they should be")


main()
