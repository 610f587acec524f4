"""Stands in for PostgREST: tables and functions, by the caller's role; its errors and their statuses."""

import json
import re
import sys
import threading
import time

import psycopg2
from common import Answer, Database, Service, claims, env, value_or_file
from psycopg2 import sql

operators = {"eq": "=", "neq": "<>", "gt": ">", "gte": ">=", "lt": "<", "lte": "<=", "like": "like", "ilike": "ilike"}
# HTTP statuses by SQLSTATE or its class (PostgREST's Error.hs).
statuses = {"23503": 409, "23505": 409, "25006": 405, "42501": 403, "42883": 404, "42P01": 404, "57P01": 503, "08": 503, "53": 503,
            "25": 500, "40": 500, "57": 500, "58": 500, "XX": 500}


class Rest(Service):
    port = 3000
    admin_port = 3001
    health_path = "/ready"

    def __init__(self):
        self.secret = value_or_file("PGRST_JWT_SECRET")
        # PostgREST detects a lost connection only when it uses it, and returns an error.
        self.database = Database(value_or_file("PGRST_DB_URI"), again=False, connect_timeout=0)
        self.reloading, self.has_cache = threading.Lock(), True
        self.schemas = env["PGRST_DB_SCHEMAS"].split(",")
        if int(env["PGRST_ADMIN_SERVER_PORT"]) != self.admin_port:
            sys.exit("this stand-in has its admin server on another port")

    def refuses(self):
        if self.unaskable():
            yield self.unaskable()

    @staticmethod
    def unaskable():
        """The health check connects to the listen address, which fails for a wildcard such as the default."""
        host = env.get("PGRST_ADMIN_SERVER_HOST") or env.get("PGRST_SERVER_HOST") or "!4"
        if host in ("*", "*4", "!4", "*6", "!6"):
            return f'postgrest --ready cannot be used when server-host is "{host}"'
        return None

    def start(self):
        self.database.run("select 1", before=[("set local role " + env["PGRST_DB_ANON_ROLE"],)])

    def answer(self, request):
        if request.path == "/live":
            return Answer(200)
        if not self.has_cache:
            return Answer(503, {"code": "PGRST002", "message": "Could not query the database for the schema cache. Retrying.", "details": None, "hint": None})
        if request.path == "/ready":
            return Answer(200 if self.healthy() else 503)
        who = {"role": env["PGRST_DB_ANON_ROLE"]}
        if request.token():
            who = claims(request.token(), self.secret)
            if not who:
                return Answer(401, {"code": "PGRST301", "message": "No suitable key or wrong key type", "details": None, "hint": None})
        if request.path == "/":
            return Answer(200, {"role": who["role"]})
        schema = request.headers.get("Accept-Profile" if request.method in ("GET", "HEAD") else "Content-Profile", self.schemas[0])
        if schema not in self.schemas:
            return Answer(406, {"code": "PGRST106", "message": f"Invalid schema: {schema}", "details": None, "hint": None})
        # For the policies of row-level security.
        before = [(sql.SQL("set local role {}").format(sql.Identifier(who["role"])),),
                  ("select set_config('request.jwt.claims', %s, true)", [json.dumps(who)])]
        statement, values = self.statement(request, schema)
        [(rows,)] = self.database.run(statement, *values, before=before)
        created = request.method == "POST" and not request.path.startswith("/rpc/")
        if "return=representation" not in request.headers.get("Prefer", "") and request.method != "GET" and not request.path.startswith("/rpc/"):
            return Answer(201 if created else 204, b"")
        if "vnd.pgrst.object" in request.headers.get("Accept", ""):
            if len(rows) != 1:
                return Answer(406, {"code": "PGRST116", "message": "Cannot coerce the result to a single JSON object", "details": f"The result contains {len(rows)} rows", "hint": None})
            rows = rows[0]
        return Answer(201 if created else 200, rows)

    def statement(self, request, schema):
        """One statement whose only row has all rows, and its values."""
        if request.path.startswith("/rpc/"):
            given = request.json() or {}
            named = sql.SQL(", ").join(sql.SQL("{} => %s").format(sql.Identifier(name)) for name in given)
            function = sql.Identifier(schema, request.path.removeprefix("/rpc/"))
            return sql.SQL("select to_json({}({}))").format(function, named), [plain(value) for value in given.values()]
        table = sql.Identifier(schema, request.path.strip("/"))
        where, values = conditions(request.query)
        rows = request.json() if request.body else None
        names = sorted(rows[0] if isinstance(rows, list) else rows) if rows else []
        columns = sql.SQL(", ").join(map(sql.Identifier, names))
        if request.method in ("GET", "HEAD"):
            chosen = sql.SQL(", ").join(map(sql.Identifier, request.one("select", "*").split(","))) if request.one("select", "*") != "*" else sql.SQL("*")
            inner = sql.SQL("select {} from {}{}{}").format(chosen, table, where, order(request))
            return sql.SQL("select coalesce(json_agg(t), '[]') from ({}) t").format(inner), values
        if request.method == "DELETE":
            change = sql.SQL("delete from {}{}").format(table, where)
        elif request.method == "PATCH":
            change = sql.SQL("update {0} set ({1}) = (select {1} from json_populate_record(null::{0}, %s)){2}").format(table, columns, where)
            values = [json.dumps(rows), *values]
        else:
            change = sql.SQL("insert into {0}({1}) select {1} from json_populate_recordset(null::{0}, %s)").format(table, columns)
            values = [json.dumps(rows if isinstance(rows, list) else [rows])]
        return sql.SQL("with t as ({} returning *) select coalesce(json_agg(t), '[]') from t").format(change), values

    def reload(self) -> None:
        """The first 503 reloads the schema cache. After a failure there is none until a retry succeeds."""
        if not self.reloading.acquire(blocking=False):
            return
        pause = 1
        while True:
            self.database.idle.clear()
            try:
                self.database.run("select 1")
                break
            except psycopg2.Error:
                self.has_cache = False
                time.sleep(pause)
                pause = min(2 * pause, 32)
        self.has_cache = True
        self.reloading.release()

    def failed(self, error):
        code = getattr(error, "pgcode", None)
        if code in (None, "57P01"):
            threading.Thread(target=self.reload, daemon=True).start()
        if code is None:
            code, message = ("PGRST000", "Database connection error. Retrying the connection.") if "connection to server" in str(error) else \
                ("PGRST001", "Database client error. Retrying the connection.")
            return Answer(503, {"code": code, "message": message, "details": str(error).strip(), "hint": None})
        return Answer(statuses.get(code, statuses.get(code[:2], 400)),
                      {"code": code, "message": error.diag.message_primary, "details": error.diag.message_detail, "hint": error.diag.message_hint})


def plain(value):
    return json.dumps(value) if isinstance(value, dict | list) else value


def conditions(query):
    found, values = [], []
    for name, value in query:
        match = re.fullmatch(r"(\w+)\.(.*)", value, re.DOTALL)
        if name in ("select", "order", "limit", "offset", "columns") or not match or match[1] not in operators:
            continue
        found.append(sql.SQL("{} " + operators[match[1]] + " %s").format(sql.Identifier(name)))
        values.append(match[2])
    return sql.SQL(" where " if found else "") + sql.SQL(" and ").join(found), values


def order(request):
    text = sql.SQL("")
    if request.one("order"):
        name, _, way = request.one("order").partition(".")
        text += sql.SQL(" order by {}" + (" desc" if way.startswith("desc") else "")).format(sql.Identifier(name))
    return text + sql.SQL(f" limit {int(request.one('limit', env['PGRST_DB_MAX_ROWS']))}")
