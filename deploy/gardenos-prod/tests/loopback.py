"""HAProxy with the configuration that scripts/configure wrote, on loopback, in front of echo servers.

Only addresses and paths are replaced. Ports from GARDENOS_TEST_PORTS on (30000).
"""

import contextlib
import http.client
import http.server
import itertools
import json
import os
import pathlib
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse

first_port = int(os.environ.get("GARDENOS_TEST_PORTS", "30000"))
taken: dict[str, int] = {}


def free():
    """Returns the next free port; outgoing connections may occupy some."""
    for number in itertools.count(max([first_port - 1, *taken.values()]) + 1):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", number)):
            return number


def port(name):
    """Returns the local port for a name, the same on every call."""
    if name not in taken:
        taken[name] = free()
    return taken[name]


class Echo(http.server.BaseHTTPRequestHandler):
    """Echoes the service name, path and headers. `?type=` sets the response's content type."""

    def answer(self):
        url = urllib.parse.urlsplit(self.path)
        self.rfile.read(int(self.headers.get("Content-Length") or 0))
        headers = {name.lower(): value for name, value in self.headers.items()}
        text = json.dumps({"service": self.server.name, "method": self.command, "path": url.path, "headers": headers}).encode()
        self.send_response(200)
        self.send_header("Content-Type", urllib.parse.parse_qs(url.query).get("type", ["application/json"])[0])
        self.send_header("Content-Length", str(len(text)))
        if self.server.name == "auth":
            # Like the real service, allow credentials for permitted origins.
            self.send_header("Access-Control-Allow-Origin", "https://somebody.example.org")
            self.send_header("Access-Control-Allow-Credentials", "true")
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(text)

    do_GET = do_HEAD = do_POST = do_PUT = do_DELETE = do_OPTIONS = do_PATCH = answer

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    def handle_error(self, *_):
        """HAProxy's health checks do not wait for the end of an answer."""


def echo(name):
    """Returns the address of an echo server with this name."""
    if name not in taken:
        server = Server(("127.0.0.1", port(name)), Echo)
        server.name = name
        threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"127.0.0.1:{port(name)}"


def on_loopback(text, directory, prefix, services):
    """Rewrites all addresses to loopback. `services` has the addresses of servers that are not echo servers."""
    def service(match):
        address = services.get(match[2]) or echo(match[2])
        return f"{match[1]}{address}"

    text = re.sub(r"bind \S*:(\d+)", lambda match: f"bind 127.0.0.1:{port(prefix + match[1])}", text)
    # HAProxy's connections to itself.
    text = re.sub(r"(later 127.0.0.1:|addr 127.0.0.1 port )(840[56])", lambda match: f"{match[1]}{port(prefix + match[2])}", text)
    # The backends of the gateway and the front.
    text = re.sub(r"(setenv GARDENOS_[A-Z]+ )([a-z]+):\d+", service, text)
    text = re.sub(r"(server gateway )(gateway):\d+", service, text)
    return text.replace("/etc/gardenos/haproxy", directory)


@contextlib.contextmanager
def haproxy(source, prefix="", services=None):
    """Runs HAProxy with the directory `source`, and yields a function that maps configured ports to local ports."""
    with tempfile.TemporaryDirectory() as directory:
        configuration = pathlib.Path(directory) / "conf"
        configuration.mkdir()
        for file in pathlib.Path(source).iterdir():
            if file.suffix == ".cfg":
                (configuration / file.name).write_text(on_loopback(file.read_text(), directory, prefix, services or {}))
            else:
                (pathlib.Path(directory) / file.name).write_bytes(file.read_bytes())
        process = subprocess.Popen(["/usr/sbin/haproxy", "-db", "-f", configuration], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        try:
            wait_for(process, port(prefix + "8405"))
            yield lambda number: port(prefix + str(number))
        finally:
            process.terminate()
            process.communicate()


def wait_for(process, health):
    for _ in range(150):
        with contextlib.suppress(OSError):
            return ask(health, "GET", "/ready")
        if process.poll() is not None:
            sys.exit(f"HAProxy rejects its configuration:\n{process.stderr.read().decode()}")
        time.sleep(0.1)
    sys.exit("HAProxy does not answer")


def ask(at, method, path, headers=None, authority=None, name="127.0.0.1"):
    """Status, headers and body of an answer; by TLS when an authority's certificate is given."""
    if authority:
        connection = http.client.HTTPSConnection(name, at, timeout=5, context=ssl.create_default_context(cafile=authority))
        # The name is only verified against the certificate, not resolved.
        connection._create_connection = lambda _, *rest: socket.create_connection(("127.0.0.1", at), *rest)
    else:
        connection = http.client.HTTPConnection("127.0.0.1", at, timeout=5)
    connection.request(method, path, headers=headers or {})
    answer = connection.getresponse()
    body = answer.read()
    try:
        seen = json.loads(body)
    except ValueError:
        seen = {"text": body.decode(errors="replace")}
    return answer.status, {name.lower(): value for name, value in answer.getheaders()}, seen


def rejected_addresses() -> int:
    """The metric that scripts/watch reads."""
    found = re.search(r'haproxy_sticktable_used\{name="rejected".* (\d+)', ask(port("8404"), "GET", "/metrics?scope=sticktable")[2]["text"])
    return int(found[1]) if found else 0


def read_settings(file):
    return dict(line.split("=", 1) for line in pathlib.Path(file).read_text().splitlines()
                if "=" in line and not line.startswith("#"))
