#!/usr/bin/python3
"""Receives mails and HTTP requests on loopback. Prints both ports, and then each subject and each path."""

import socketserver
import threading


class Mail(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            if line.startswith(b"DATA"):
                self.wfile.write(b"354 continue\r\n")
                print(*(text.decode().strip() for text in iter(self.rfile.readline, b".\r\n") if text.startswith(b"Subject:")), flush=True)
            self.wfile.write(b"250 ok\r\n")


class Heartbeat(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        request, *_ = iter(self.rfile.readline, b"\r\n")
        print(request.split()[1].decode(), flush=True)
        self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")


mail, heartbeat = (socketserver.TCPServer(("127.0.0.1", 0), handler) for handler in (Mail, Heartbeat))
print(mail.server_address[1], heartbeat.server_address[1], flush=True)
threading.Thread(target=mail.serve_forever, daemon=True).start()
heartbeat.serve_forever()
