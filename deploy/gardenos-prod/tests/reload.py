#!/usr/bin/python3
"""Tests that sessions from before a reload of HAProxy are closed when their server falls silent.

    unshare --net reload.py PROJECT STACK stack|example

Such sessions stay in the old process, which runs no health checks. STACK is a configured directory of the stack. The
test changes the firewall and the kernel's settings, so it needs its own network namespace.
"""

import concurrent.futures
import contextlib
import pathlib
import re
import signal
import socket
import socketserver
import ssl
import subprocess
import sys
import tempfile
import threading
import time

import yaml

project, stack, kind = pathlib.Path(sys.argv[1]), pathlib.Path(sys.argv[2]), sys.argv[3]
LEADER = "127.0.1.1"
SSL_REQUEST = bytes.fromhex("0000000804d2162f")
# With the kernel's defaults, a session hangs for 15 minutes or 2 hours.
PATIENCE_S = 90


class Server(socketserver.ThreadingTCPServer):
    daemon_threads = True

    def handle_error(self, *_: object) -> None:
        """HAProxy resets the connections of its checks."""


def agent(connection: socket.socket, *_: object) -> None:
    if kind == "stack":
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(stack / "certs/postgres-1/server.crt", stack / "certs/postgres-1/server.key")
        connection = tls.wrap_socket(connection, server_side=True)
    with connection:
        connection.recv(1024)
        connection.sendall(b"HTTP/1.0 200 OK\r\n\r\n")


def database(connection: socket.socket, *_: object) -> None:
    while data := connection.recv(64):
        connection.sendall(data)


def configuration() -> str:
    if kind == "example":
        text = (project / "deploy/haproxy/haproxy.cfg").read_text()
        return text.replace("127.0.0.1:15431", f"{LEADER}:5432").replace("18001", "8008")
    text = "".join(file.read_text() for file in sorted(stack.glob("runtime/haproxy/*.cfg")))
    text = re.sub(r"postgres-(\d):", r"127.0.1.\1:", text).replace("/etc/gardenos/certs", str(stack / "certs/haproxy"))
    return re.sub(r"stats socket .*", "", text).replace("/etc/gardenos/haproxy", str(stack / "runtime/haproxy"))


def sysctls() -> dict[str, int]:
    if kind == "stack":
        return yaml.safe_load((stack / "docker-compose.yml").read_text())["services"]["haproxy"].get("sysctls", {})
    # On a plain host, a sending session needs the setting that the manual advises.
    advice = re.search(r"sysctl `([\w.]+)=(\d+)`", (project / "docs/reference/health-checks.md").read_text())
    return {advice[1]: int(advice[2])}


def session() -> socket.socket:
    for _ in range(300):
        with contextlib.suppress(ConnectionError):
            connection = socket.create_connection(("127.0.0.1", 5000), timeout=PATIENCE_S)
            connection.sendall(SSL_REQUEST)
            if connection.recv(64):
                return connection
        time.sleep(0.1)
    sys.exit("port 5000 does not reach the leader")


def hangs(connection: socket.socket) -> float:
    begin = time.monotonic()
    with contextlib.suppress(ConnectionError, TimeoutError):
        if connection.recv(64):
            sys.exit("the leader's link is not cut")
    return time.monotonic() - begin


def link(action: str) -> None:
    subprocess.run(["iptables", action, "INPUT", "--destination", LEADER, "--jump", "DROP"], check=True)


def reload(haproxy: subprocess.Popen[bytes], log: pathlib.Path) -> None:
    """HAProxy ignores the signal just after its start."""
    for _ in range(60):
        haproxy.send_signal(signal.SIGUSR2)
        time.sleep(1)
        if log.read_text().count("Loading success") > 1:
            return
    sys.exit("HAProxy does not reload")


def measure(waiting: socket.socket, sending: socket.socket) -> list[float]:
    # A stall within garden.patience must close no session.
    link("--append")
    sending.sendall(b"query")
    time.sleep(3.5)
    link("--delete")
    waiting.sendall(b"query")
    if (sending.recv(64), waiting.recv(64)) != (b"query", b"query"):
        sys.exit("a short stall closes a session")
    link("--append")
    sending.sendall(b"query")
    with concurrent.futures.ThreadPoolExecutor() as pool:
        return list(pool.map(hangs, (waiting, sending)))


def main() -> None:
    if subprocess.check_output(["ip", "link", "show", "up"]):
        sys.exit("this test needs a new network namespace")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for name, value in sysctls().items():
        pathlib.Path("/proc/sys", *name.split(".")).write_text(str(value))
    for port, service in ((8008, agent), (5432, database)):
        threading.Thread(target=Server((LEADER, port), service).serve_forever, daemon=True).start()
    with tempfile.NamedTemporaryFile("w") as file, tempfile.NamedTemporaryFile() as log:
        file.write(configuration())
        file.flush()
        with subprocess.Popen(["/usr/sbin/haproxy", "-W", "-db", "-f", file.name], stdout=subprocess.DEVNULL, stderr=log) as haproxy:
            try:
                sessions = session(), session()
                reload(haproxy, pathlib.Path(log.name))
                waiting, sending = measure(*sessions)
            finally:
                haproxy.terminate()
    print(f"    HAProxy ({kind}) after a reload: a waiting session hangs for {waiting:.0f} s, a sending session for {sending:.0f} s")
    if max(waiting, sending) >= PATIENCE_S:
        sys.exit("a session to a silent server is not closed")


main()
