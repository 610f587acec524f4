"""Compares an old server with its copy. The files have the output of the queries in sql/, one fact per line.

    compare.py repairs OLD NEW DATABASE
        prints the SQL for the privileges that a dump cannot restore
    compare.py settings OLD EMPTY
        prints the SQL that gives the new server the old one's settings
    compare.py report OLD EMPTY RESTORED NEW ACCEPTED locked|live
        prints each intended difference, and exits with 1 if there is any other difference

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

# The reasons that can affect an application begin with these words, and are printed first.
LOSSES = ("omitted by", "not moved", "webhooks", "settings that", "privileges on", "the stack's locale", "unlogged")


class Key(NamedTuple):
    database: str
    object: str
    aspect: str

    def __str__(self) -> str:
        return ": ".join(part for part in self if part)

    def whole(self) -> Key:
        """The key of the object to which this aspect belongs."""
        return self._replace(aspect="")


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
        if fact.needs:
            return "omitted by --leave-out", re.sub(r"(view|foreign table) column (.*)\..*", r"\1 \2", name)
        if fact.part_of and not (in_both and fact.target):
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
        if not new or key.aspect in ("rows", "position"):
            return False
        if old:
            more = bool(old.target) and set(old.value.split(",")) < set(new.value.split(","))
            return more and self.restored.get(key) == old
        # The agent grants functions to the role of pg_rewind, and initdb creates the schema public.
        builtin = key.aspect == "privileges of rewinder" or key.object == "schema public" and key.whole() not in self.old
        return builtin or key not in self.restored or self.empty.get(key) == new

    def of_roles(self, key: Key) -> tuple[str, str] | None:
        old, new = self.old.get(key), self.new.get(key)
        if re.fullmatch(r"setting (app\.settings\.jwt\w+|pgrst\.jwt_secret|\w+_preload_libraries)", key.aspect):
            libraries = " (in Supabase, this loads safeupdate)" if key[1:] == ("role authenticator", "setting session_preload_libraries") else ""
            return "settings that the stack replaces or omits", f"{key}{libraries}"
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


def report(comparison: Comparison, accepted_file: pathlib.Path, locked: bool) -> bool:
    old, new = comparison.old, comparison.new
    accepted = accepted_file.read_text(encoding="utf-8").splitlines() if accepted_file.exists() else []
    reasons: dict[str, set[str]] = collections.defaultdict(set)
    defects = []
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) == new.get(key) or key.aspect == "position" and not locked:
            continue
        if found := comparison.intended(key):
            reasons[found[0]].add(found[1])
        elif str(key) in accepted:
            reasons[f"accepted in {accepted_file}"].add(str(key))
        else:
            defects.append(f"    {key}\n        old: {shown(key, old.get(key))}\n        new: {shown(key, new.get(key))}")
            plain = key._replace(aspect="plain columns")
            if key.aspect == "rows" and plain in old and old[plain] == new.get(plain):
                defects[-1] += "\n        only generated columns differ: a restore computes them again, and a function of theirs may have changed"
    for reason, lines in sorted(reasons.items(), key=lambda item: (not item[0].startswith(LOSSES), item[0])):
        print(f"    intended difference: {reason}", *sorted(lines), sep="\n        ", flush=True)
    if defects:
        print(f"error: the copy has {len(defects)} unintended differences:", *defects, sep="\n", file=sys.stderr)
        print(f"To accept a difference, add its first line, without indentation, to {accepted_file}", file=sys.stderr)
        return False
    print("    otherwise identical:", summary({key: fact for key, fact in old.items() if new.get(key) == fact}))
    return True


def main(command: str, *arguments: str) -> None:
    if command == "repairs":
        print(*repairs(read(arguments[0]), read(arguments[1]), arguments[2]), sep="\n")
    elif command == "settings":
        print(*settings(read(arguments[0]), read(arguments[1])), sep="\n")
    elif not report(Comparison(*map(read, arguments[:4])), pathlib.Path(arguments[4]), arguments[5] == "locked"):
        sys.exit(1)


if __name__ == "__main__":
    main(*sys.argv[1:])
