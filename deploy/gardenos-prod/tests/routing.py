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

from loopback import haproxy, port, rejected_addresses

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
        self.primary, self.handshake_delay, self.resolves = False, 0, True
        self.use_certificate_of(self.name)
        self.listen()

    def listen(self):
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


def name_server(nodes):
    """Starts a name server that, like Docker's, knows only running containers. Returns its port."""
    def respond(request, client, _):
        query, connection = request
        question = query[12:query.index(0, 12) + 5]
        found = [node for node in nodes if node.resolves and node.name.encode() in question]
        # Flags and counts of a response with one A record, or of NXDOMAIN.
        header = bytes.fromhex("8180 0001 0001 0000 0000" if found else "8183 0001 0000 0000 0000")
        record = bytes.fromhex("c00c 0001 0001 00000258 0004") + socket.inet_aton(found[0].address) if found else b""
        connection.sendto(query[:2] + header + question + record, client)

    server = socketserver.UDPServer(("127.0.0.1", 0), respond)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_address[1]


def with_nodes(text, name_server_port):
    text = text.replace("127.0.0.11:53", f"127.0.0.1:{name_server_port}").replace("init-addr libc,", "init-addr ")
    text = text.replace(":5432", f":{port('database')}").replace(":8008", f":{port('agent')}")
    text = text.replace("port 8008", f"port {port('agent')}").replace("/etc/gardenos/certs", str(stack / "certs/haproxy"))
    text = re.sub(r"port (84\d\d)", lambda match: f"port {port(match[1])}", text)
    return re.sub(r"stats socket .*", "", text)


def destination(number="5000"):
    """Returns the name of the node that a new connection reaches, or None."""
    time.sleep(0.05)
    with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port(number)), timeout=30) as connection:
        connection.sendall(SSL_REQUEST)
        return connection.recv(64).decode() or None
    return None


def settles_on(name, problem):
    deadline = time.monotonic() + 60
    while not all(destination() == name for _ in range(10)):
        if time.monotonic() > deadline:
            sys.exit(problem)


def check_restart(node, primary):
    """A node returns with another address, and its agent does not respond yet."""
    node.resolves, node.handshake_delay = False, 600
    time.sleep(8)
    node.address = "127.0.0.9"
    node.listen()
    node.resolves = True
    if any(destination() != primary.name for _ in range(60)):
        sys.exit("a restarted node gets connections for writes before its first check")
    node.handshake_delay = 0


def check_limits(primary: Node) -> None:
    """The services reconnect rapidly, as during a failover, and an application opens too many sessions."""
    def connects(number: str) -> bool:
        with contextlib.suppress(ConnectionError), socket.create_connection(("127.0.0.1", port(number)), 30, ("127.0.0.20", 0)) as connection:
            connection.sendall(SSL_REQUEST)
            return connection.recv(64).decode() == primary.name
        return False

    for name in ("auth/auth.env", "rest/db-uri", "env/storage.env"):
        number = re.search(r"@haproxy:(\d+)", (stack / "runtime" / name).read_text())[1]
        if not all(connects(number) for _ in range(300)) or rejected_addresses():
            sys.exit(f"the limits reject the stack's own services ({name})")
    with contextlib.ExitStack() as sessions:
        for _ in range(200):
            with contextlib.suppress(ConnectionError):
                sessions.enter_context(socket.create_connection(("127.0.0.1", port("5000")), 30, ("127.0.0.20", 0)))
        if connects("5000") or not rejected_addresses():
            sys.exit("an application beyond the limits is not rejected, or scripts/watch cannot see that")


def check(first, second, third):
    first.primary = True
    settles_on(first.name, "port 5000 does not reach the primary")
    check_limits(first)
    check_restart(second, first)
    # As on an overloaded host: longer than the interval of the check.
    first.handshake_delay = 0.7
    if any(destination() != first.name for _ in range(80)):
        sys.exit("slow TLS handshakes of a healthy primary close port 5000")
    first.primary = False
    settles_on(None, "a former primary gets new connections")
    threading.Timer(1, setattr, (second, "primary", True)).start()
    if destination("5010") != second.name:
        sys.exit("a service's connection does not wait for the next primary")
    settles_on(second.name, "port 5000 does not follow a switchover")
    second.handshake_delay = 600
    settles_on(None, "a frozen primary gets new connections")
    third.primary = True
    settles_on(third.name, "port 5000 does not follow a failover")
    third.use_certificate_of(first.name)
    settles_on(None, "a node with another node's certificate gets new connections")


def main():
    nodes = [Node(number) for number in (1, 2, 3)]
    name_server_port = name_server(nodes)
    with tempfile.TemporaryDirectory() as directory:
        for file in (stack / "runtime/haproxy").iterdir():
            (pathlib.Path(directory) / file.name).write_text(with_nodes(file.read_text(), name_server_port))
        with haproxy(directory):
            check(*nodes)
    print("    port 5000 follows the primary, and stays open while TLS handshakes are slow or a node restarts")


main()
