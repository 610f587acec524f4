#!/usr/bin/python3
"""Prints each new row of public.notes that Realtime sends. Like supabase-js, it reconnects only when it is disconnected.

    subscriber.py GATEWAY SERVICE_KEY
"""

import contextlib
import json
import sys
import time

import websocket

URL = f"ws{sys.argv[1].removeprefix('http')}/realtime/v1/websocket?apikey={sys.argv[2]}&vsn=1.0.0"
JOIN = {"topic": "realtime:notes", "event": "phx_join", "ref": "1",
        "payload": {"config": {"postgres_changes": [{"event": "INSERT", "schema": "public", "table": "notes"}]}}}

while True:
    with contextlib.suppress(OSError, websocket.WebSocketException), contextlib.closing(websocket.create_connection(URL)) as socket:
        socket.send(json.dumps(JOIN))
        while text := socket.recv():
            if (message := json.loads(text))["event"] == "postgres_changes":
                print(message["payload"]["data"]["record"]["text"], flush=True)
    time.sleep(1)
