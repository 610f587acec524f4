#!/usr/bin/python3
"""Tests https://PUBLIC_HOST with the real configurations of the front and the gateway.

    front.py STACK ADDRESS

STACK is a configured directory of the stack with the profile tls and a certificate of its own, ADDRESS its public address.
"""

import pathlib
import socket
import ssl
import struct
import sys
import urllib.parse

from loopback import ask, haproxy, read_settings

stack, address = pathlib.Path(sys.argv[1]), sys.argv[2]
name = urllib.parse.urlsplit(address).hostname
authority = stack / "certs/clients/ca.crt"
anon = read_settings(stack / ".env.production")["ANON_KEY"]


def upload_window(port: int) -> int:
    """Returns how much a browser may send per round trip: SETTINGS_INITIAL_WINDOW_SIZE of RFC 9113."""
    context = ssl.create_default_context(cafile=authority)
    context.set_alpn_protocols(["h2"])
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port), 30), server_hostname=name) as connection:
        connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes.fromhex("000000 04 00 00000000"))
        frames = connection.makefile("rb")
        return dict(struct.iter_unpack("!HI", frames.read(int.from_bytes(frames.read(9)[:3], "big")))).get(4, 65535)


def problems(plain, tls):
    if (window := upload_window(tls)) < 2**20:
        yield f"an upload over HTTP/2 sends only {window} bytes per round trip"
    status, headers, _ = ask(plain, "GET", "/auth/v1/verify?token=x")
    if (status, headers.get("location")) != (308, f"{address}/auth/v1/verify?token=x"):
        yield f"plain HTTP leads to {headers.get('location')}"
    sent = {"apikey": anon, "X-Forwarded-For": "198.51.100.7", "X-Forwarded-Proto": "http"}
    status, headers, seen = ask(tls, "GET", "/rest/v1/customers", sent, authority, name)
    if (status, seen.get("service"), headers.get("access-control-allow-origin")) != (200, "rest", "*"):
        yield f"a request does not reach the service behind the gateway: {status} {seen}"
    elif "198.51.100.7" in seen["headers"]["x-forwarded-for"] or seen["headers"]["x-forwarded-proto"] != "https":
        yield f"a client can spoof its address: {seen['headers']}"
    if ask(tls, "GET", "/", {}, authority, name)[0] != 401:
        yield "Studio asks for no password"
    try:
        ask(tls, "GET", "/", {}, authority, "another.example.net")
        yield "the certificate is good for any name"
    except ssl.SSLCertVerificationError:
        pass


with haproxy(stack / "runtime/gateway") as gateway, \
        haproxy(stack / "runtime/front", "front ", {"gateway": f"127.0.0.1:{gateway(8000)}"}) as front:
    wrong = list(problems(front(8080), front(8443)))
if wrong:
    sys.exit("\n".join(wrong))
print(f"    {address}: certificate and forwarding are correct")
