#!/usr/bin/python3
"""Tests confirmation by mail: a new user can log in only after following the link.

    mail.py PORT GATEWAY KEY ADDRESS SITE COMMAND...

The test runs a mail server on PORT. GATEWAY is the gateway's local URL. Links must point to ADDRESS and redirect to
SITE. COMMAND must send a mail too.
"""

import json
import re
import socketserver
import subprocess
import sys
import threading
import urllib.error
import urllib.parse
import urllib.request

port, gateway, key, address, site = int(sys.argv[1]), *sys.argv[2:6]
mails = []
arrived = threading.Semaphore(0)


class Smtp(socketserver.StreamRequestHandler):
    def handle(self):
        self.say("220 here")
        while line := self.rfile.readline().decode().strip():
            if line.upper().startswith("DATA"):
                self.say("354 go on")
                mails.append(b"".join(iter(self.rfile.readline, b".\r\n")).decode())
                arrived.release()
            elif line.upper().startswith("QUIT"):
                return self.say("221 bye")
            self.say("250 well")

    def say(self, text):
        self.wfile.write(text.encode() + b"\r\n")


class Stay(urllib.request.HTTPRedirectHandler):
    """Redirects are inspected, not followed."""

    def redirect_request(self, *_):
        return None


def ask(path, body=None):
    request = urllib.request.Request(gateway + path, body and json.dumps(body).encode(), {"apikey": key, "Content-Type": "application/json"})
    try:
        with urllib.request.build_opener(Stay).open(request, timeout=10) as answer:
            return answer.status, answer.headers, json.load(answer)
    except urllib.error.HTTPError as error:
        return error.code, error.headers, json.loads(error.read() or b"null")


def expect(what, right):
    if not right:
        sys.exit(f"mail: {what}\n{mails[-1:]}")


with socketserver.ThreadingTCPServer(("127.0.0.1", port), Smtp) as server:
    threading.Thread(target=server.serve_forever, daemon=True).start()
    user = {"email": "new@example.org", "password": "of-the-new-0123456789"}
    expect("nobody can sign up", ask("/auth/v1/signup", user)[0] == 200)
    expect("no mail comes", arrived.acquire(timeout=10))
    expect("an unconfirmed user can log in", ask("/auth/v1/token?grant_type=password", user)[2].get("error_code") == "email_not_confirmed")
    expect("the mail has the wrong sender", "From: GardenOS <garden@example.org>" in mails[0])
    link = re.search(r'href="([^"]+)"', mails[0])[1]
    expect(f"the link does not lead to {address}", link.startswith(address + "/auth/v1/verify?"))
    status, headers, _ = ask(link.removeprefix(address))
    expect(f"the link ends at {headers.get('Location')}", status == 303 and headers["Location"].startswith(site + "#access_token="))
    expect("a confirmed user cannot log in", ask("/auth/v1/token?grant_type=password", user)[0] == 200)
    expect("scripts/test-mail fails", subprocess.run(sys.argv[6:], check=False).returncode == 0 and arrived.acquire(timeout=5))
    expect("scripts/test-mail sends another mail", "From: GardenOS <garden@example.org>" in mails[-1] and "arrive" in mails[-1])
print("    mail: a new user signs up, follows the link, and can log in")
