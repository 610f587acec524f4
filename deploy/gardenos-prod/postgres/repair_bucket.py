#!/usr/bin/python3
"""Brings back each file in Storage's bucket that has been deleted although the database still has its row.

Storage deletes a file before it commits, and deletes a new file if the commit seems to fail, so a change of leader can
separate rows from their files. A restore of the database does the same. In a bucket that keeps versions, a deletion
only adds a marker, which this program removes.

    repair_bucket.py                  repair once; runs on the primary
    repair_bucket.py --check          fail unless the bucket keeps versions
    repair_bucket.py EVENT ROLE NAME  the agent's callback: on a primary, repair repeatedly
"""

import functools
import json
import os
import pathlib
import re
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import boto3  # type: ignore[import-not-found]
from botocore.config import Config  # type: ignore[import-not-found]
from botocore.exceptions import BotoCoreError, ClientError  # type: ignore[import-not-found]

# Storage notices a lost connection, and deletes the new file, up to half a minute after the change of leader.
PAUSES_S = (0, 5, 10, 15, 20, 30, 60, 120)
VERSION = re.compile(r"[0-9a-f-]{36}")
# A row is locked while Storage deletes its file. That deletion may still commit, so a later run decides.
ROWS = """begin;
    select to_json(concat_ws('/', bucket_id, name, version)) from storage.objects
        where version in (select unnest('{%s}'::text[])) for share skip locked;
    rollback;"""
# A transaction that was aborted remains in a row's xmax. The limit is ten times Storage's connections.
LATEST_ROWS = """select to_json(concat_ws('/', bucket_id, name, version)) from storage.objects
    order by least(age(xmin), age(xmax)) limit 200"""
REQUESTS_AT_ONCE = 8


class Failure(Exception):
    """The database or the bucket is not as the repair needs it."""


ERRORS = (Failure, BotoCoreError, ClientError, subprocess.TimeoutExpired)


class Bucket:
    """Storage's bucket, with the settings that scripts/configure has written."""

    def __init__(self) -> None:
        lines = pathlib.Path("/etc/gardenos/agent/storage-bucket").read_text().splitlines()
        settings = dict(line.split("=", 1) for line in lines if "=" in line)
        self.name, self.prefix, self.database = settings["STORAGE_S3_BUCKET"], settings["TENANT_ID"] + "/", settings["DATABASE"]
        self.client = boto3.client(
            "s3", endpoint_url=settings["STORAGE_S3_ENDPOINT"], region_name=settings["REGION"],
            aws_access_key_id=settings["AWS_ACCESS_KEY_ID"], aws_secret_access_key=settings["AWS_SECRET_ACCESS_KEY"],
            config=Config(s3={"addressing_style": "path"}, connect_timeout=5, read_timeout=30, retries={"mode": "standard"}))

    def check(self) -> None:
        """Raises Failure unless the bucket keeps versions."""
        if self.client.get_bucket_versioning(Bucket=self.name).get("Status") != "Enabled":
            raise Failure(f"the bucket {self.name} keeps no versions, so a change of leader can destroy uploaded files: enable its versioning")

    def markers(self, prefix: str) -> dict[str, list[str]]:
        """The IDs of the delete markers of each key that begins so."""
        found: dict[str, list[str]] = {}
        for page in self.client.get_paginator("list_object_versions").paginate(Bucket=self.name, Prefix=prefix):
            for marker in page.get("DeleteMarkers", []):
                found.setdefault(marker["Key"], []).append(marker["VersionId"])
        return found

    def keys(self, query: str) -> list[str]:
        """The keys of the rows that the query returns."""
        result = subprocess.run(
            ["psql", "-XAtq", "-v", "ON_ERROR_STOP=1", "-U", "postgres", "-d", self.database], input=query,
            env=os.environ | {"PGOPTIONS": "-c search_path=pg_catalog,pg_temp -c log_min_error_statement=panic", "PGCLIENTENCODING": "UTF8"},
            capture_output=True, encoding="utf-8", check=False, timeout=600)
        if result.returncode:
            raise Failure(f"cannot read the list of uploaded files: {result.stderr.strip()}")
        return [self.prefix + json.loads(line) for line in result.stdout.split("\n") if line]

    def with_rows(self, keys: list[str]) -> list[str]:
        """Those keys that a committed row refers to."""
        versions = [version for key in keys if VERSION.fullmatch(version := key.rpartition("/")[2])]
        listed = set(self.keys(ROWS % ",".join(versions))) if versions else set()
        return [key for key in keys if key in listed]

    @functools.cached_property
    def latest(self) -> list[str]:
        """The keys of the rows that were touched last before the change of leader. Later uploads must not displace them."""
        return self.keys(LATEST_ROWS)

    def exists(self, key: str) -> bool:
        """Whether the key can be downloaded."""
        try:
            self.client.head_object(Bucket=self.name, Key=key)
        except ClientError as error:
            if error.response["Error"]["Code"] != "404":
                raise
            return False
        return True

    def repair(self) -> None:
        """Lists the whole bucket, which takes a second for about a thousand versions."""
        self.undelete(self.markers(self.prefix))

    def repair_latest(self) -> None:
        """Checks only the files that a change of leader has most likely interrupted, in a bucket of any size."""
        with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            missing = [key for key, exists in zip(self.latest, pool.map(self.exists, self.latest), strict=True) if not exists]
            listings = list(pool.map(self.markers, self.with_rows(missing)))
        self.undelete({key: markers for listing in listings for key, markers in listing.items()})

    def undelete(self, markers: dict[str, list[str]]) -> None:
        """Removes the markers of the files that have a row. Raises Failure if the bucket has no version of one."""
        # The markers were listed first, so each has a transaction that has ended or still locks its row.
        wanted = self.with_rows(list(markers))
        for key in wanted:
            for marker in markers[key]:
                self.client.delete_object(Bucket=self.name, Key=key, VersionId=marker)
        lost = [key for key in wanted if not self.exists(key)]
        if len(wanted) > len(lost):
            print(f"==> brought back {len(wanted) - len(lost)} uploaded files that the database lists", flush=True)
        if lost:
            raise Failure(f"the bucket has no version of {len(lost)} files that the database lists, such as {lost[0]}")


def repeat(repair: Callable[[], None]) -> None:
    """Logs each kind of failure once. The agent ends this process when the role changes again."""
    logged = set()
    for pause in PAUSES_S:
        time.sleep(pause)
        try:
            repair()
        except ERRORS as error:
            if type(error) not in logged:
                logged.add(type(error))
                print(f"cannot repair the uploaded files: {error}", file=sys.stderr, flush=True)


def main() -> None:
    try:
        match sys.argv[1:]:
            case []:
                Bucket().repair()
            case ["--check"]:
                Bucket().check()
            case [_, "primary" | "master", _]:
                bucket = Bucket()
                # The listing finds the rest, such as a deletion whose WAL never reached this server.
                with ThreadPoolExecutor() as pool:
                    list(pool.map(repeat, (bucket.repair_latest, bucket.repair)))
            case [_, _, _]:
                pass
            case _:
                sys.exit(__doc__)
    except ERRORS as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
