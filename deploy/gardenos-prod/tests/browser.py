#!/usr/bin/python3
"""Runs page.html in headless Chromium, from a separate origin. Prints the same report as official.py.

    browser.py ADDRESS KEY [--seconds N] [--flawless] [--authority FILE]

--authority is a CA certificate that the browser trusts, in a temporary profile.
"""

import argparse
import http.server
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import threading

page = pathlib.Path(__file__).with_name("page.html")
over, ended = threading.Event(), threading.Event()
settings, summary = {}, {}


class Application(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.say({"/": page.read_bytes(), "/settings": json.dumps(settings).encode(), "/over": b"yes" if over.is_set() else b"no"}.get(self.path))

    def do_POST(self):
        if self.path == "/ready":
            print("ready", file=sys.stderr, flush=True)
            self.say(b"")
            return
        summary.update(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.say(b"")
        ended.set()

    def say(self, body):
        self.send_response(404 if body is None else 200)
        self.send_header("Content-Type", "text/html" if self.path == "/" else "application/json")
        self.send_header("Content-Length", str(len(body or b"")))
        self.end_headers()
        self.wfile.write(body or b"")

    def log_message(self, *_):
        pass


def chromium(home, authority, address):
    """Chromium reads its trusted CAs from the home directory."""
    if authority:
        store = pathlib.Path(home) / ".pki/nssdb"
        store.mkdir(parents=True)
        subprocess.run(["certutil", "-N", "--empty-password", "-d", f"sql:{store}"], check=True)
        subprocess.run(["certutil", "-A", "-n", "GardenOS", "-t", "C,,", "-i", authority, "-d", f"sql:{store}"], check=True)
    # Keep Chromium from contacting its update servers.
    local = ["--disable-background-networking", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"]
    return subprocess.Popen(["chromium", "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", *local, f"--user-data-dir={home}/profile", address],
                            env=os.environ | {"HOME": home}, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("address")
    parser.add_argument("key")
    parser.add_argument("--seconds", type=float)
    parser.add_argument("--flawless", action="store_true")
    parser.add_argument("--authority")
    arguments = parser.parse_args()
    settings.update(address=arguments.address, key=arguments.key, email="gardener@example.org", password="of-the-gardener-0123456789")
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: over.set())
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Application)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        browser = chromium(home, arguments.authority, f"http://localhost:{server.server_port}/")
        try:
            over.wait(arguments.seconds)
            over.set()
            if not ended.wait(150):
                sys.exit("the page did not finish")
        finally:
            os.killpg(browser.pid, signal.SIGKILL)
            browser.wait()
    print(json.dumps(summary), flush=True)
    doings = [one for one in summary.values() if isinstance(one, dict)]
    if arguments.flawless and (summary["unheard"] or len(doings) < 5 or any(one["errors"] or not one["count"] for one in doings)):
        sys.exit("not everything went well")


main()
