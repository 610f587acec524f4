"""Stands in for Storage: buckets and objects in the database, and files in the real service's directory layout."""

import base64
import email.parser
import email.policy
import json
import os
import subprocess
import sys
import threading
import urllib.request
import uuid

import psycopg2
from common import (
    Answer,
    Database,
    Request,
    Service,
    address,
    claims,
    env,
    mapped,
    need,
)

# Stands in for Storage 1.74 instead of today's version.
IS_EARLIER = "STAND_IN_EARLIER" in env
# A few of Storage's migrations. Without the index that 72 drops, the earlier version can store no file.
MIGRATIONS = [
    (69, "last-of-1.74", "select"),
    (72, "drop-bucketid-objname-index", ("create unique index on storage.objects(bucket_id, name) where name is not null; "
                                         "alter table storage.objects drop constraint objects_bucket_id_name_key")),
    (79, "last-of-1.89", "select"),
]


class Bucket:
    """Files in S3."""

    def __init__(self) -> None:
        # Only the container has this library.
        import boto3.session

        self.name = env["STORAGE_S3_BUCKET"]
        self.client = boto3.session.Session().client("s3", endpoint_url=env["STORAGE_S3_ENDPOINT"], region_name=env["REGION"])

    def write(self, key: str, content: bytes, kind: str) -> None:
        self.client.put_object(Bucket=self.name, Key=key, Body=content, ContentType=kind)

    def read(self, key: str) -> Answer:
        try:
            found = self.client.get_object(Bucket=self.name, Key=key)
        except self.client.exceptions.ClientError:
            return missing("Object")
        return Answer(200, found["Body"].read(), {"Content-Type": found["ContentType"]})

    def remove(self, key: str) -> None:
        for name in (key, f"{key}.info"):
            self.client.delete_object(Bucket=self.name, Key=name)


class Volume:
    """Files on the disk. They are deleted as in Storage, through Node's fs/promises, so that NODE_OPTIONS applies."""

    SCRIPT = """require('node:readline').createInterface({ input: process.stdin }).on('line', (path) =>
        require('node:fs/promises')[process.argv[1]](path).catch((error) => { if (error.code !== 'ENOENT') throw error }).then(() => console.log()))"""

    def __init__(self) -> None:
        self.node = subprocess.Popen(["node", "-e", self.SCRIPT, "rm" if IS_EARLIER else "unlink"],
                                     stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.lock = threading.Lock()

    def write(self, path: str, content: bytes, kind: str) -> None:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        with open(path, "wb") as file:
            file.write(content)
        os.setxattr(path, "user.supabase.content-type", kind.encode())

    def read(self, path: str) -> Answer:
        try:
            kind = os.getxattr(path, "user.supabase.content-type").decode()
        except OSError:
            kind = "application/octet-stream"
        with open(path, "rb") as file:
            return Answer(200, file.read(), {"Content-Type": kind})

    def remove(self, path: str) -> None:
        with self.lock:
            for name in (path, f"{path}.info"):
                print(name, file=self.node.stdin, flush=True)
                if not self.node.stdout.readline():
                    raise OSError("node has exited")


class Storage(Service):
    port = 5000
    health_path = "/status"

    def __init__(self):
        self.secret = need("AUTH_JWT_SECRET")
        for key in ("ANON_KEY", "SERVICE_KEY"):
            if not claims(need(key), self.secret):
                sys.exit(f"{key} is not signed with AUTH_JWT_SECRET")
        need("S3_PROTOCOL_ACCESS_KEY_ID", 32)
        need("S3_PROTOCOL_ACCESS_KEY_SECRET", 64)
        address("STORAGE_PUBLIC_URL")
        self.in_bucket = {"file": False, "s3": True}[env["STORAGE_BACKEND"]]
        if self.in_bucket:
            address("STORAGE_S3_ENDPOINT")
            for key in ("STORAGE_S3_BUCKET", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "REGION"):
                need(key)
        self.database = Database(need("DATABASE_URL"))

    def start(self):
        self.files = Bucket() if self.in_bucket else Volume()
        # Like a migration, keep the tables of an older version. Unlike Auth's, Storage's migrations have a lock.
        self.database.run("select pg_advisory_xact_lock(1); "
                          "create table if not exists storage.buckets(id text primary key, name text not null, public boolean default false); "
                          "create table if not exists storage.objects(id uuid primary key default gen_random_uuid(), bucket_id text references storage.buckets, "
                          "name text, owner_id text, version text, metadata jsonb, created_at timestamptz default now(), unique (bucket_id, name)); "
                          "grant all on storage.buckets, storage.objects to service_role, authenticated, anon")
        self.migrate()
        if not self.in_bucket:
            with open(os.path.join(env["FILE_STORAGE_BACKEND_PATH"], "probe"), "w") as file:
                file.write("stored")

    def migrate(self) -> None:
        with self.database.transaction() as cursor:
            cursor.execute("select pg_advisory_xact_lock(1); create table if not exists storage.migrations(id int primary key, name text not null)")
            for number, name, statements in MIGRATIONS[:1] if IS_EARLIER else MIGRATIONS:
                cursor.execute("insert into storage.migrations values (%s, %s) on conflict do nothing", (number, name))
                if cursor.rowcount:
                    cursor.execute(statements)

    def healthy(self):
        with urllib.request.urlopen(env["IMGPROXY_URL"] + "/health", timeout=3):
            pass
        return super().healthy()

    def answer(self, request):
        if request.path == self.health_path:
            return super().answer(request)
        public = mapped("/object/public/{bucket}/{*name}", request.path)
        if public:
            return self.send(public) if self.database.run("select 1 from storage.buckets where id = %s and public", public["bucket"]) else missing("Bucket")
        who = claims(request.token(), self.secret)
        if not who:
            return refused(403, "Unauthorized", "Invalid Compact JWS")
        if request.path.strip("/") == "bucket":
            return self.buckets(request, who)
        if request.path.startswith("/upload/resumable"):
            return self.resumable(request)
        if request.method == "DELETE" and who["role"] == "service_role":
            return self.delete(request)
        if image := mapped("/render/image/authenticated/{bucket}/{*name}", request.path):
            # The image is not resized, but the request fails without the image proxy.
            with urllib.request.urlopen(env["IMGPROXY_URL"] + "/health", timeout=3):
                return self.send(image, who)
        place = mapped("/object/{bucket}/{*name}", request.path)
        if place and request.method in ("POST", "PUT"):
            return self.receive(request, who, place)
        if place and request.method == "GET":
            return self.send(place, who)
        return super().answer(request)

    def delete(self, request):
        kind, bucket = request.path.strip("/").split("/")
        # A trigger in Storage's real schema rejects other deletions.
        allowed = [("set local storage.allow_delete_query = true",)]
        if kind == "bucket":
            self.database.run("delete from storage.buckets where id = %s", bucket, before=allowed)
            return Answer(200, {"message": "Successfully deleted"})
        rows = self.database.run("delete from storage.objects where bucket_id = %s and name = any (%s) returning name, version",
                                 bucket, request.json()["prefixes"], before=allowed)
        for name, version in rows:
            self.files.remove(self.path({"bucket": bucket, "name": name}, version))
        return Answer(200, [{"name": name} for name, _ in rows])

    def buckets(self, request, who):
        if request.method == "GET":
            rows = self.database.run("select id, name, public from storage.buckets order by id")
            return Answer(200, [{"id": row[0], "name": row[1], "public": row[2], "owner": "", "created_at": None, "updated_at": None} for row in rows])
        if who["role"] != "service_role":
            return refused(403, "Unauthorized", "new row violates row-level security policy")
        wanted = request.json()
        self.database.run("insert into storage.buckets(id, name, public) values (%s, %s, %s)", wanted["id"], wanted["name"], bool(wanted.get("public")))
        return Answer(200, {"name": wanted["name"]})

    def receive(self, request, who, place):
        """A form with the file, or the file itself."""
        if "sub" not in who and who["role"] != "service_role":
            return refused(403, "Unauthorized", "new row violates row-level security policy")
        if not self.database.run("select 1 from storage.buckets where id = %s", place["bucket"]):
            return missing("Bucket")
        content, kind = request.body, request.headers.get("Content-Type", "application/octet-stream")
        if kind.startswith("multipart/form-data"):
            form = email.parser.BytesParser(policy=email.policy.HTTP).parsebytes(f"Content-Type: {kind}\r\n\r\n".encode() + content)
            part = next(part for part in form.iter_parts() if part.get_filename())
            content, kind = part.get_payload(decode=True), part.get_content_type()
        version, again = str(uuid.uuid4()), request.method == "PUT" or request.headers.get("x-upsert") == "true"
        known = self.database.run("select 1 from storage.objects where bucket_id = %s and name = %s", place["bucket"], place["name"])
        if known and not again:
            return refused(409, "Duplicate", "The resource already exists")
        self.files.write(self.path(place, version), content, kind)
        self.complete(place, who.get("sub"), version)
        return Answer(200, {"Key": f"{place['bucket']}/{place['name']}", "Id": version})

    def resumable(self, request: Request) -> Answer:
        """The tus protocol on the volume, for a file in one piece. PATH.json describes the upload."""
        if request.method == "POST":
            given = {key: base64.b64decode(value).decode() for key, value in map(str.split, request.headers["Upload-Metadata"].split(","))}
            place, version = {"bucket": given["bucketName"], "name": given["objectName"]}, str(uuid.uuid4())
            self.files.write(self.path(place, version) + ".json", b'"resumable"', "application/json")
            name = base64.urlsafe_b64encode(json.dumps([place, version]).encode()).decode()
            return Answer(201, {}, {"Location": f"/storage/v1/upload/resumable/{name}"})
        place, version = json.loads(base64.urlsafe_b64decode(request.path.rpartition("/")[2]))
        path = self.path(place, version)
        if not os.path.exists(path + ".json"):
            return Answer(404)
        if request.method == "PATCH":
            self.files.write(path, request.body, "application/octet-stream")
            self.complete(place, None, version)
        return Answer(204, None, {"Upload-Offset": str(os.path.getsize(path))})

    def complete(self, place: dict[str, str], owner: str | None, version: str) -> None:
        """Like Storage, deletes the new version if its row seems not to be committed."""
        try:
            self.replace(place, owner, version)
        except psycopg2.Error:
            self.files.remove(self.path(place, version))
            raise

    def replace(self, place: dict[str, str], owner: str | None, version: str) -> None:
        """Like Storage, deletes the previous version before the commit."""
        key = place["bucket"], place["name"]
        with self.database.transaction() as cursor:
            cursor.execute("select version from storage.objects where bucket_id = %s and name = %s for update", key)
            previous = cursor.fetchone()
            index = "(bucket_id, name)" if IS_EARLIER else "(bucket_id, name) where name is not null"
            cursor.execute("insert into storage.objects(bucket_id, name, owner_id, version) values (%s, %s, %s, %s) "
                           f"on conflict {index} do update set version = excluded.version", (*key, owner, version))
            if previous:
                self.files.remove(self.path(place, previous[0]))

    def send(self, place, who=None):
        """The database has the current version, and the file has the content type."""
        rows = self.database.run("select version, owner_id from storage.objects where bucket_id = %s and name = %s", place["bucket"], place["name"])
        if not rows or who and who["role"] != "service_role" and rows[0][1] != who.get("sub"):
            return missing("Object")
        return self.files.read(self.path(place, rows[0][0]))

    def path(self, place, version):
        key = os.path.join(env["TENANT_ID"], place["bucket"], place["name"], version)
        return key if self.in_bucket else os.path.join(env["FILE_STORAGE_BACKEND_PATH"], env["GLOBAL_S3_BUCKET"], key)

    def failed(self, error):
        return refused(500, "DatabaseError" if "psycopg2" in type(error).__module__ else "InternalError", str(error).strip())


def refused(status, kind, message):
    # Storage returns 400 for all client errors, with the cause in the body.
    return Answer(500 if status == 500 else 400, {"statusCode": str(status), "error": kind, "code": kind, "message": message})


def missing(what):
    return refused(404, "not_found" if what == "Object" else f"{what} not found", f"{what} not found")
