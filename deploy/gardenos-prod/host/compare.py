"""Compares an old server with its copy. The files have the output of the queries in sql/, one fact per line.

    compare.py repairs OLD NEW DATABASE
        prints the SQL for the privileges and the row-level security that a dump cannot restore
    compare.py settings OLD EMPTY
        prints the SQL that gives the new server the old one's settings
    compare.py recomputed OLD NEW ACCEPTED
        prints the database and the name of each generated column that differs, each followed by a null byte
    compare.py report OLD EMPTY RESTORED NEW ACCEPTED locked|live ROUTINE
        prints the intended differences, writes the routine ones to that file, and exits with 1 if there is any other
    compare.py kept NEW LAST ACCEPTED DATABASE MODE
        exits with 1 unless LAST has all that NEW had. DATABASE is the one of Supabase's services, or empty without them

EMPTY describes the new server before the restore, RESTORED after it, and NEW after the stack has added its own objects.
ACCEPTED is an optional file with the names of differences that the operator accepts. `live` means that clients could
write to the old server: sequences are then not compared, because they ignore snapshots.
"""

from __future__ import annotations

import collections
import dataclasses
import json
import pathlib
import re
import sys
from collections.abc import Iterator
from typing import NamedTuple

# The reasons that cannot affect an application, or that every move has, begin with these words.
ROUTINE = ("added for", "roles that get", "attributes of", "other built-in", "the new version of", "ALL includes", "PostgreSQL prints")
# Supabase's services migrate these schemas when they start, and delete what has expired. Only USERS_AND_FILES must keep their rows.
SERVICE_SCHEMAS = re.compile(r'(?:schema |(?<![.\w"])(?=\w+\.))(?:auth|storage|_?realtime)\b')
USERS_AND_FILES = {f"table {name}" for name in ("auth.users", "auth.identities", "auth.mfa_factors", "storage.buckets", "storage.objects")}


class Key(NamedTuple):
    database: str
    object: str
    aspect: str

    def __str__(self) -> str:
        return ": ".join(part for part in self if part)

    def whole(self) -> Key:
        """The key of the object to which this aspect belongs."""
        return self._replace(aspect="")

    def is_row_security(self) -> bool:
        """Only the tables of extensions have these aspects."""
        return self.aspect.startswith("row security")


@dataclasses.dataclass(frozen=True)
class Fact:
    value: str = ""
    # SQL that PostgreSQL has generated from a parse tree.
    expression: str = ""
    # The extension that has created the object, or "PostgreSQL".
    part_of: str = dataclasses.field(default="", compare=False)
    # The omitted extension without which the object cannot exist.
    needs: str = dataclasses.field(default="", compare=False)
    # The object as GRANT names it.
    target: str = dataclasses.field(default="", compare=False)
    # The number of rows, including those that the checksum leaves out.
    total: int = dataclasses.field(default=0, compare=False)


def portable(text: str) -> str:
    """Removes the quoting and qualification of words that later versions of PostgreSQL have made keywords."""
    return re.sub(r'"([a-z_][a-z_0-9]*)"', r"\1", text).replace("pg_catalog.json", "json")


def read(path: str) -> dict[Key, Fact]:
    facts = {}
    with open(path, encoding="utf-8") as file:
        for line in file:
            row = json.loads(line)
            key = Key(row.pop("database", ""), portable(row.pop("object")), portable(row.pop("aspect")))
            facts[key] = Fact(**row)
    return facts


def essence(expression: str) -> str:
    """Drops what changes when PostgreSQL parses its own output: parentheses, aliases, qualifiers and casts to text."""
    noise = r'::(?:text|character varying)(?:\[\])?| AS (?:\w+|"[^"]+")(?=[,)\n;])|(?:\b[^\W\d]\w*|"[^"]+")\.|[\s()"]'
    return re.sub(rf"('[^']*')|{noise}", lambda match: match[1] or "", expression)


def as_logged(fact: Fact) -> list[Fact]:
    """What sql/logged.sql can make of an unlogged table or sequence."""
    if not fact.value.startswith("persistence u,"):
        return []
    logged = fact.value.replace("persistence u,", "persistence p,", 1)
    return [Fact(value, fact.expression) for value in (logged, re.sub("replica identity .", "replica identity f", logged, count=1))]


def repairs(old: dict[Key, Fact], new: dict[Key, Fact], database: str) -> Iterator[str]:
    """A dump has privileges only as changes to the defaults, which depend on the versions of PostgreSQL and extensions."""
    for key, fact in old.items():
        if key.database != database or key.whole() not in new or new.get(key) == fact:
            continue
        if key[1:] == ("schema public", "owner"):
            yield f"alter schema public owner to {fact.value};"
        elif key.is_row_security():
            yield f"{fact.expression};"
        elif fact.target and (fact.part_of or key.object.startswith("schema ")):
            role = key.aspect.removeprefix("privileges of ")
            role = role if role.startswith('"') else f'"{role}"'
            yield f"revoke all on {fact.target} from {role};"
            for privilege in filter(None, fact.value.split(",")):
                option = " with grant option" if privilege.endswith("*") else ""
                yield f"grant {privilege.rstrip('*')} on {fact.target} to {role}{option};"


def settings(old: dict[Key, Fact], empty: dict[Key, Fact]) -> Iterator[str]:
    """Like a configuration file, ALTER ROLE ALL yields to the settings of roles and databases. But it is also in each backup."""
    for key, fact in old.items():
        if key.object == "server" and empty.get(key) != fact:
            name, value = key.aspect.removeprefix("setting ").replace('"', '""'), fact.value.replace("'", "''")
            yield f"""alter role all set "{name}" = '{value}';"""


@dataclasses.dataclass
class Comparison:
    old: dict[Key, Fact]
    empty: dict[Key, Fact]
    restored: dict[Key, Fact]
    new: dict[Key, Fact]

    def stack_logs_in_as(self, role: str) -> bool:
        return self.empty.get(Key("", role, ""), Fact()).value.startswith("LOGIN")

    def intended(self, key: Key) -> tuple[str, str] | None:
        """Returns the reason for a difference and the line that reports it, or None if the difference is a defect."""
        old, new = self.old.get(key), self.new.get(key)
        fact = old or self.new[key]
        # An object that only one server has is reported once, not with each of its aspects.
        in_both = key.whole() in self.old and key.whole() in self.new
        name = str(key if in_both or key.object.startswith("role ") and key.database else key.whole())
        extension = Key(key.database, portable(f'extension "{fact.part_of}"'), "")
        if extension in self.new and extension not in self.old:
            return self.intended(extension)
        if self.old.get(extension, Fact()).needs:
            return "omitted by --leave-out", str(extension)
        if self.old.get(key.whole(), fact).needs:
            return "omitted by --leave-out", re.sub(r"(view|table|type) column (.*)\..*", r"\1 \2", name)
        if fact.part_of and not (in_both and (fact.target or key.is_row_security())):
            if old and fact.target:
                return "privileges on objects that the new version does not have", str(key)
            return "other built-in functions and tables in the new version", f"{key.database}: {fact.part_of}"
        if key.aspect in ("version", "locale") and old and new:
            reason = "other versions" if key.aspect == "version" else "the stack's locale, which can change the sort order"
            return reason, f"{key.whole()}: {old.value} -> {new.value}"
        if key.object.startswith("extension ") and old and new == Fact("schema pg_catalog"):
            return "the new version of the extension must be in the schema pg_catalog", str(key)
        if key.object.startswith(("subscription ", "tablespace ", "replication slot ", "all roles")) and not new:
            return "not moved; create them again if you need them", str(key)
        if key.object == "all roles" and key._replace(object="server") in self.old:
            # The value is compared as that of the server.
            return "settings of the old server, now set with ALTER ROLE ALL", key.aspect.removeprefix("setting ")
        if found := self.of_roles(key):
            return found
        if old and new and self.restored.get(key) == old and new in as_logged(old):
            return "unlogged before, and now logged, so that a switchover keeps the contents", str(key)
        if self.added(key):
            return "added for the stack", name
        return self.rewritten(key, old, new) if old and new else None

    def added(self, key: Key) -> bool:
        """Whether the stack has added something, without replacing anything of the old server."""
        old, new = self.old.get(key), self.new.get(key)
        if not new or key.aspect in ("rows", "values", "position") or self.widens_access(key):
            return False
        if old:
            more = bool(old.target) and set(old.value.split(",")) < set(new.value.split(","))
            return more and self.restored.get(key) == old
        # The agent grants functions to the role of pg_rewind, and initdb creates the schema public.
        builtin = key.aspect == "privileges of rewinder" or key.object == "schema public" and key.whole() not in self.old
        return builtin or key not in self.restored or self.empty.get(key) == new

    def widens_access(self, key: Key) -> bool:
        """Whether this is a privilege of one of the application's roles, on its objects or on those that it will create."""
        role = "role " + key.aspect.removeprefix("privileges of ")
        own_role = role == "role public" or Key("", role, "") in self.old and not self.stack_logs_in_as(role)
        return own_role and (key.whole() in self.old or key.object.startswith("default acl "))

    def of_roles(self, key: Key) -> tuple[str, str] | None:
        old, new = self.old.get(key), self.new.get(key)
        if re.fullmatch(r"setting (app\.settings\.jwt\w+|pgrst\.jwt_secret|\w+_preload_libraries)", key.aspect):
            libraries = " (in Supabase, this loads safeupdate)" if key[1:] == ("role authenticator", "setting session_preload_libraries") else ""
            return "settings that the stack replaces or omits" if old else "added for the stack", f"{key}{libraries}"
        if not self.stack_logs_in_as(key.object):
            return None
        if key.aspect == "password":
            return "roles that get their password from .env.production", key.object
        if not key.aspect and old and new and new == self.empty[key]:
            return "attributes of the roles that the stack logs in as", f"{key}: {old.value} -> {new.value}"
        if key.aspect.startswith("setting ") and key.object in ("role postgres", "role replicator", "role rewinder"):
            return "settings that the stack replaces or omits", str(key)
        return None

    def rewritten(self, key: Key, old: Fact, new: Fact) -> tuple[str, str] | None:
        if old.target and re.sub(r"MAINTAIN\*?,", "", new.value) == old.value:
            return "ALL includes MAINTAIN since PostgreSQL 17", f"{key.database}: {key.aspect}"
        if essence(old.expression) != essence(new.expression):
            return None
        if portable(old.value) == portable(new.value):
            return "PostgreSQL prints the definition with other parentheses, casts or qualifiers", str(key)
        if new.value == "enabled D" and "supabase_functions.http_request(" in new.expression:
            return "webhooks that are disabled, because pg_net is missing", str(key)
        return None


def shown(key: Key, fact: Fact | None) -> str:
    if not fact:
        return "missing"
    # The arguments of a webhook can contain keys.
    expression = fact.expression.partition(" EXECUTE FUNCTION ")[0]
    secret = key.aspect.startswith(("password", "setting "))
    return "(hidden)" if secret else " ".join(f"{fact.value} {expression}".split()) or "exists"


def summary(same: dict[Key, Fact]) -> str:
    own = [key for key, fact in same.items() if not fact.part_of or fact.target]
    kinds = collections.Counter(key.object.split()[0] for key in own if not key.aspect)
    aspects = collections.Counter(key.aspect.split()[0] for key in own if key.aspect)
    rows = sum(int(fact.value.split()[0]) for key, fact in same.items() if key.aspect == "rows")
    return (f"{aspects['rows']} tables, {rows} rows, {kinds['sequence']} sequences, {kinds['function']} functions, {kinds['role']} roles, "
            f"{aspects['privileges']} grants, {kinds['policy']} policies, {kinds['publication']} publications of {aspects['table']} tables")


def lines_of(path: str) -> list[str]:
    file = pathlib.Path(path)
    return file.read_text(encoding="utf-8").splitlines() if file.exists() else []


def stop_at(defects: list[Key], old: dict[Key, Fact], new: dict[Key, Fact], problem: str, accepted_file: str) -> None:
    if defects:
        lines = (f"    {key}\n        old: {shown(key, old.get(key))}\n        new: {shown(key, new.get(key))}" for key in defects)
        advice = f"To accept a difference, add its first line, without indentation, to {accepted_file}"
        sys.exit("\n".join([f"error: {problem}:", *lines, advice]))


def recomputed(old: dict[Key, Fact], new: dict[Key, Fact], accepted: list[str]) -> Iterator[str]:
    for key, fact in old.items():
        if key.aspect == "values" and new.get(key, fact) != fact and str(key) not in accepted:
            yield f"{key.database}\0{key.object.removeprefix('table column ')}\0"


def report(comparison: Comparison, accepted_file: str, old_is: str, routine_file: str) -> None:
    old, new = comparison.old, comparison.new
    accepted = lines_of(accepted_file)
    reasons: dict[str, set[str]] = collections.defaultdict(set)
    defects = []
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) == new.get(key) or key.aspect == "position" and old_is != "locked":
            continue
        if found := comparison.intended(key):
            reasons[found[0]].add(found[1])
        elif str(key) in accepted:
            reasons[f"accepted in {accepted_file}"].add(str(key))
        else:
            defects.append(key)
    with open(routine_file, "w", encoding="utf-8") as routine:
        for reason, lines in sorted(reasons.items()):
            file = routine if reason.startswith(ROUTINE) else sys.stdout
            print(f"    intended difference: {reason}", *sorted(lines), sep="\n        ", file=file, flush=True)
    stop_at(defects, old, new, f"the copy has {len(defects)} unintended differences", accepted_file)
    print(f"    the stack's own roles and objects, and other routine differences, are listed in {routine_file}")
    print("    otherwise identical:", summary({key: fact for key, fact in old.items() if new.get(key) == fact}))


def is_kept(key: Key, before: Fact | None, after: Fact | None, services: str, mode: str) -> bool:
    """New rows are no loss: the application's event triggers can write when the verification creates a table."""
    no_fewer = bool(before and after and after.total >= before.total)
    if key.database == services and SERVICE_SCHEMAS.search(f"{key.object} {key.aspect}") and not key.object.startswith("policy "):
        return no_fewer or key.aspect != "rows" or key.object not in USERS_AND_FILES
    if before and after and key.aspect == "position":
        return before == after or int(after.value.split()[0]) > int(before.value.split()[0]) or after.value == before.value.replace("false", "true")
    # In a rehearsal, the smoke test fires the application's triggers, and they can update any row.
    if key.aspect in ("rows", "values") and key.database == services and mode == "rehearse":
        return no_fewer
    return before == after


def kept(before: dict[Key, Fact], after: dict[Key, Fact], accepted_file: str, services: str, mode: str) -> None:
    accepted = lines_of(accepted_file)
    keys = before.keys() | {key for key in after if key.whole() in before and key.database}
    defects = [key for key in sorted(keys) if not is_kept(key, before.get(key), after.get(key), services, mode) and str(key) not in accepted]
    stop_at(defects, before, after, "the copy has changed since it was compared with the old database", accepted_file)
    tables = [fact.total for key, fact in before.items() if key.aspect == "rows" and after.get(key) == fact]
    print(f"    nothing was lost since the copy was made: {len(tables)} tables have the same {sum(tables)} rows")


def main(command: str, *arguments: str) -> None:
    if command == "repairs":
        print(*repairs(read(arguments[0]), read(arguments[1]), arguments[2]), sep="\n")
    elif command == "settings":
        print(*settings(read(arguments[0]), read(arguments[1])), sep="\n")
    elif command == "recomputed":
        print(*recomputed(read(arguments[0]), read(arguments[1]), lines_of(arguments[2])), sep="", end="")
    elif command == "kept":
        kept(read(arguments[0]), read(arguments[1]), *arguments[2:])
    else:
        report(Comparison(*map(read, arguments[:4])), *arguments[4:])


if __name__ == "__main__":
    main(*sys.argv[1:])
