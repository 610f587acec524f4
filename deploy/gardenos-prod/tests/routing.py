#!/usr/bin/python3
"""Tests where HAProxy sends new connections for writes, with its real configuration and simulated nodes on loopback.

    routing.py STACK

STACK is a configured directory of the stack.
"""

import contextlib
import pathlib
import re
import socket
import socketserver
import ssl
import sys
import tempfile
import threading
import time

from loopback import haproxy, port

stack = pathlib.Path(sys.argv[1])
SSL_REQUEST = bytes.fromhex("0000000804d2162f")


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True
    request_queue_size = 64

    def handle_error(self, *_):
        """HAProxy resets the connections of its checks."""


class Node:
    """An agent that responds to health checks, and a database that responds with the node's name."""

    def __init__(self, number):
        self.name, self.address = f"postgres-{number}", f"127.0.0.{number + 1}"
        self.primary, self.handshake_delay = False, 0
        self.use_certificate_of(self.name)
        for service in (self.agent, self.database):
            server = Server((self.address, port(service.__name__)), service)
            threading.Thread(target=server.serve_forever, daemon=True).start()

    def use_certificate_of(self, name):
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(stack / "certs" / name / "server.crt", stack / "certs" / name / "server.key")
        self.tls = tls

    def agent(self, connection, *_):
        time.sleep(self.handshake_delay)
        with self.tls.wrap_socket(connection, server_side=True) as tls:
            healthy = (b" /primary " in tls.recv(1024)) == self.primary
            tls.sendall(b"HTTP/1.0 %s\r\n\r\n" % (b"200 OK" if healthy else b"503 Service Unavailable"))

    def database(self, connection, *_):
        connection.recv(len(SSL_REQUEST))
        connection.sendall(self.name.encode())


def with_nodes(text, nodes):
    for node in nodes:
        text = text.replace(f"{node.name}:5432", f"{node.address}:{port('database')}")
        text = text.replace(f"{node.name}:8008", f"{node.address}:{port('agent')}")
    text = text.replace("port 8008", f"port {port('agent')}").replace("/etc/gardenos/certs", str(stack / "certs/haproxy"))
    text = re.sub(r"port (84\d\d)", lambda match: f"port {port(match[1])}", text)
    return re.sub(r"stats socket .*", "", text)


def destination():
    """Returns the name of the node that a new connection reaches, or None."""
    time.sleep(0.05)
    with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port("5000")), timeout=30) as connection:
        connection.sendall(SSL_REQUEST)
        return connection.recv(64).decode() or None
    return None


def settles_on(name, problem):
    deadline = time.monotonic() + 60
    while not all(destination() == name for _ in range(10)):
        if time.monotonic() > deadline:
            sys.exit(problem)


def check(first, second, third):
    first.primary = True
    settles_on(first.name, "port 5000 does not reach the primary")
    # As on an overloaded host: longer than the interval of the check.
    first.handshake_delay = 0.7
    if any(destination() != first.name for _ in range(80)):
        sys.exit("slow TLS handshakes of a healthy primary close port 5000")
    first.primary = False
    settles_on(None, "a former primary gets new connections")
    second.primary = True
    settles_on(second.name, "port 5000 does not follow a switchover")
    second.handshake_delay = 600
    settles_on(None, "a frozen primary gets new connections")
    third.primary = True
    settles_on(third.name, "port 5000 does not follow a failover")
    third.use_certificate_of(first.name)
    settles_on(None, "a node with another node's certificate gets new connections")


def main():
    nodes = [Node(number) for number in (1, 2, 3)]
    with tempfile.TemporaryDirectory() as directory:
        for file in (stack / "runtime/haproxy").glob("*.cfg"):
            (pathlib.Path(directory) / file.name).write_text(with_nodes(file.read_text(), nodes))
        with haproxy(directory):
            check(*nodes)
    print("    port 5000 follows the primary, and stays open while TLS handshakes are slow")


main()
