#!/usr/bin/python3
"""Relays each port PORT + 1 to PORT, with a round trip of 100 ms. Not every kernel has netem.

    delay.py PORT...
"""

import asyncio
import contextlib
import functools
import sys

ONE_WAY_S = 0.05


async def forward(reader, writer):
    loop = asyncio.get_running_loop()
    with contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            loop.call_later(ONE_WAY_S, writer.write, data)
    await asyncio.sleep(2 * ONE_WAY_S)
    writer.close()


async def relay(port, client_reader, client_writer):
    # The handshake of TCP.
    await asyncio.sleep(2 * ONE_WAY_S)
    server_reader, server_writer = await asyncio.open_connection("127.0.0.1", port)
    await asyncio.gather(forward(client_reader, server_writer), forward(server_reader, client_writer))


async def main():
    servers = [await asyncio.start_server(functools.partial(relay, port), "0.0.0.0", port + 1) for port in map(int, sys.argv[1:])]
    await asyncio.gather(*(server.serve_forever() for server in servers))


asyncio.run(main())
