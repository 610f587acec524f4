#!/usr/bin/python3
"""Copies the uploaded files that the database lists from a copy of Storage's volume to its bucket. Runs on the primary.

    copy_to_bucket.py DIRECTORY

Storage serves the headers of the object, so they are set from the file's attributes. Files that the bucket has stay as
they are. Files that neither has are named, and are no failure: a backup may be older than the database.
"""

import errno
import os
import pathlib
import sys
from concurrent.futures import ThreadPoolExecutor

from repair_bucket import ERRORS, REQUESTS_AT_ONCE, Bucket

ALL_ROWS = """select format($$select to_json(concat_ws('/', bucket_id, name, version)) from storage.objects$$)
    where to_regclass('storage.objects') is not null \\gexec"""
HEADERS = {"ContentType": "user.supabase.content-type", "CacheControl": "user.supabase.cache-control"}


def headers(path: pathlib.Path) -> dict[str, str]:
    found = {}
    for header, attribute in HEADERS.items():
        try:
            found[header] = os.getxattr(path, attribute).decode()
        except OSError as error:
            if error.errno != errno.ENODATA:
                raise
    return found


def provide(bucket: Bucket, roots: list[pathlib.Path], key: str) -> bool:
    """Whether the bucket has the file afterwards."""
    if bucket.exists(key):
        return True
    path = next((root / key for root in roots if (root / key).is_file()), None)
    if path:
        bucket.client.upload_file(str(path), bucket.name, key, ExtraArgs=headers(path))
    return path is not None


def main() -> None:
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    # The first directory is Storage's own name for its bucket.
    roots = list(pathlib.Path(sys.argv[1]).iterdir())
    try:
        bucket = Bucket()
        keys = bucket.keys(ALL_ROWS)
        with ThreadPoolExecutor(REQUESTS_AT_ONCE) as pool:
            provided = list(pool.map(lambda key: provide(bucket, roots, key), keys))
    except (*ERRORS, OSError) as error:
        sys.exit(f"cannot copy the uploaded files to the bucket: {error}")
    for key in (key for key, is_there in zip(keys, provided, strict=True) if not is_there):
        print(f"warning: the backup lacks the uploaded file {key}", file=sys.stderr)
    print(f"==> the bucket has {sum(provided)} of the {len(keys)} uploaded files that the database lists")


if __name__ == "__main__":
    main()
