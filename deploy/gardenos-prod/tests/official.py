#!/usr/bin/python3
"""Signs in, reads, writes, uploads and listens with Supabase's official client until SIGTERM. Then prints JSON with the
successes, the longest gap and the errors of each operation.

    official.py ADDRESS KEY [--seconds N] [--flawless]

ADDRESS is the stack's public address, and KEY a public API key. The table `notes`, the bucket `letters` and the user
below must exist; see application.sh. --flawless fails on any error.
"""

import argparse
import asyncio
import collections
import itertools
import json
import signal
import sys
import threading
import time

import supabase

email, password = "gardener@example.org", "of-the-gardener-0123456789"


class Tally:
    """Statistics of one repeated operation."""

    def __init__(self):
        self.count, self.longest, self.errors = 0, 0.0, collections.Counter()
        self.begin = self.last = time.monotonic()

    def well(self):
        now = time.monotonic()
        self.count, self.longest, self.last = self.count + 1, max(self.longest, now - self.last), now

    def failed(self, error):
        said = getattr(error, "message", None) or str(error) or type(error).__name__
        self.errors[f"{type(error).__name__}: {said}"[:160]] += 1

    def summary(self, end):
        return {"count": self.count, "longest_gap_s": round(max(self.longest, end - self.last), 2), "errors": dict(self.errors)}


# `over` stops the operations, and `quiet` stops the listener.
over, quiet = threading.Event(), threading.Event()
asked_to_stop = threading.Event()
tallies = collections.defaultdict(Tally)
written, heard = [], set()


def again_and_again(name, action):
    while not over.is_set():
        try:
            action()
            tallies[name].well()
        except Exception as error:  # noqa: BLE001 - whatever it is, a user sees it
            tallies[name].failed(error)
        over.wait(0.2)


def doings(address, key):
    """Returns the operations, each with its own client."""
    def signed_in():
        client = supabase.create_client(address, key)
        client.auth.sign_in_with_password({"email": email, "password": password})
        return client

    reader, writer, uploader, newcomer = signed_in(), signed_in(), signed_in(), supabase.create_client(address, key)

    def read():
        if reader.table("notes").select("id,text").order("id", desc=True).limit(5).execute().data is None:
            raise ValueError("nothing was read")

    def write():
        [row] = writer.table("notes").insert({"text": "of the official client"}).execute().data
        written.append(row["id"])

    def upload():
        name, content = f"{time.monotonic_ns()}.txt", b"a letter"
        bucket = uploader.storage.from_("letters")
        bucket.upload(name, content, {"content-type": "text/plain"})
        if bucket.download(name) != content:
            raise ValueError("another file came back")

    return {"sign in": lambda: newcomer.auth.sign_in_with_password({"email": email, "password": password}),
            "read": read, "write": write, "upload": upload}


async def listen(address, key):
    """Subscribes to inserts, and records which rows arrive."""
    client = await supabase.acreate_client(address, key)
    session = (await client.auth.sign_in_with_password({"email": email, "password": password})).session
    await client.realtime.set_auth(session.access_token)

    def new_row(change):
        heard.add(change["data"]["record"]["id"])
        tallies["listen"].well()

    def state(status, error):
        if error:
            tallies["listen"].failed(error)

    channel = client.channel("notes").on_postgres_changes("INSERT", new_row, schema="public", table="notes")
    await channel.subscribe(state)
    while not quiet.is_set():
        await asyncio.sleep(0.2)
    await client.realtime.close()


def wait_for_recovery() -> list[str]:
    """Waits until each operation has succeeded once more, and returns those that have not within a minute."""
    begin = time.monotonic()
    while True:
        failing = [name for name, tally in tallies.copy().items() if tally.last < begin]
        if not failing or time.monotonic() > begin + 60:
            return failing
        time.sleep(0.1)


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("address")
    parser.add_argument("key")
    parser.add_argument("--seconds", type=float)
    parser.add_argument("--flawless", action="store_true")
    arguments = parser.parse_args()
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: asked_to_stop.set())
    threads = [threading.Thread(target=again_and_again, args=pair) for pair in doings(arguments.address, arguments.key).items()]
    listener = threading.Thread(target=lambda: asyncio.run(listen(arguments.address, arguments.key)))
    for thread in (*threads, listener):
        thread.start()
    print("ready", file=sys.stderr, flush=True)
    asked_to_stop.wait(arguments.seconds)
    failing = wait_for_recovery()
    over.set()
    end = time.monotonic()
    for thread in threads:
        thread.join()
    # What was written last may still be on its way.
    while written and written[-1] not in heard and time.monotonic() < end + 60:
        time.sleep(0.1)
    quiet.set()
    listener.join()
    said = {name: tally.summary(end) for name, tally in sorted(tallies.items())}
    # Count the rows missed since the subscription began, and the runs of consecutive missed rows.
    missed = [row not in heard for row in written if heard and row > min(heard)]
    unheard, times = sum(missed), sum(now and not before for before, now in itertools.pairwise([False, *missed]))
    print(json.dumps(said | {"failing": failing, "written": len(written), "unheard": unheard, "times_unheard": times}), flush=True)
    if arguments.flawless and (unheard or len(said) < 5 or any(one["errors"] or not one["count"] for one in said.values())):
        sys.exit("not everything went well")


main()
