#!/usr/bin/python3
"""Checks that the scripts change nothing after a wrong argument, beside a dead member, or without room. Needs root.
Stand-ins replace Docker and kubectl.

    unshare --net --mount preconditions.py PROJECT [TEST...]
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time
import unittest

project = pathlib.Path(sys.argv[1]).resolve()
# Node 1 leads. The file `dead` names the containers and pods that do not run, and `streaming` those that the leader lists.
DOCKER = r"""#!/bin/bash
echo "$*" >>"$HOME/calls"
is_dead() { [[ $1 =~ (postgres-[123]|gateway) ]] && grep -qx "${BASH_REMATCH[1]}" "$HOME/dead"; }
case $* in
    *pg_stat_replication*) cat "$HOME/streaming" ;;
    *reinit* | *' up '*)
        [[ $* =~ .*(postgres-[23]) ]] && echo "${BASH_REMATCH[1]}" >>"$HOME/streaming" && sed -i "/${BASH_REMATCH[1]}/d" "$HOME/dead"
        echo Success:
        ;;
    */primary) [[ $2 == *postgres-1* ]] ;;
    */cluster) sed 's/.*/"state": "streaming"/' "$HOME/streaming" ;;
    *reset-admin-password*) cat >"$HOME/grafana" ;;
    'exec -i'*psql*) cat >/dev/null ;;
    exec*) ! is_dead "$2" ;;
    *State.StartedAt*) cat "$HOME/started-${4#gardenos-}" ;;
    'ps -q'*) [[ $* =~ auth|rest|storage ]] || { is_dead "$*" && [[ $* == *status=running* ]]; } || echo id ;;
    'volume ls'*) echo volume ;;
    'volume inspect'*) echo "$HOME/${5##*_}" ;;
esac
"""
KUBECTL = r"""#!/bin/bash
echo "$*" >>"$HOME/calls"
case $* in
    *' get node '*) grep -qx "$7" "$HOME/dead" || echo True ;;
    *' get persistentvolumes '*) for name in {etcd,postgres}-{1,2,3}; do echo "garden pv-$name data-$name Bound node${name#*-}"; done ;;
    *' get pods '*) printf '%s\n' postgres-{1,2,3} | grep -vxFf "$HOME/dead" ;;
    *' exec '*'gardenctl list'*) [ -e "$HOME/no-leader" ] || printf 'garden\tpostgres-1\thost\tLeader\trunning\n' ;;
    *' exec '*) ! grep -qx "$6" "$HOME/dead" ;;
esac
"""


class Preconditions(unittest.TestCase):
    def setUp(self):
        self.home = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.home)
        for part in ["gardenos-prod", "kubernetes", "lib"]:
            shutil.copytree(project / "deploy" / part, self.home / "deploy" / part,
                            ignore=shutil.ignore_patterns("runtime", "certs", ".env", ".env.production", "*.override.yml", "tests"))
        self.stack = self.home / "deploy/gardenos-prod"
        shutil.copy(self.stack / ".env.production.example", self.stack / ".env.production")
        for path in [self.stack / "runtime", self.home / "bin"]:
            path.mkdir()
        for name, text in {"docker": DOCKER, "kubectl": KUBECTL, "systemctl": "#!/bin/sh\nexit 1\n"}.items():
            (self.home / "bin" / name).write_text(text)
            (self.home / "bin" / name).chmod(0o755)
        self.state()

    def state(self, dead="", streaming="postgres-2 postgres-3"):
        for name, words in {"dead": dead, "streaming": streaming}.items():
            (self.home / name).write_text("".join(f"{word}\n" for word in words.split()))

    def script(self, line, status):
        (self.home / "calls").write_text("")
        done = subprocess.run(["timeout", "120", *f"{self.stack}/scripts/{line}".split()], stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              env={"PATH": f"{self.home}/bin:{os.environ['PATH']}", "HOME": str(self.home)}, check=False)
        self.calls = (self.home / "calls").read_text()
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stderr

    def files(self, directory):
        return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.suffix not in [".log", ".lock"]}

    def test_a_wrong_argument_starts_nothing(self):
        for line in ["replace-node 2 3", "replace-node 2 --help", "replace-node postgres-2", "replace-etcd-member 4", "upgrade-nodes --dry-run",
                     "upgrade-major --done --dry-run", "rotate-secrets --keys --dry-run", "rotate-secrets --key", "reload --dry-run",
                     "reload --signals-only haproxy", "backup full --dry-run", "backup ful", "backup-files full --dry-run", "purge-files --dry-run",
                     "repair-files --dry-run", "restore-cluster --back --finish --yes", "restore-cluster --dry-run", "restore-drill --dry-run",
                     "create-from-backup --dry-run", "make-certs --renew-ca --dry-run", "make-certs --check soon",
                     "public-certificate --force --dry-run", "configure --dry-run", "prepare --dry-run", "make-secrets --dry-run",
                     "compute-parameters --dry-run", "../../kubernetes/forget-node garden node3 --dry-run", "../../kubernetes/prepare --dry-run",
                     "../../kubernetes/gardenos/prepare --dry-run", "../../kubernetes/add-application dir shop"]:
            with self.subTest(line):
                before = self.files(self.stack)
                self.assertRegex(self.script(line, 1), r"^error: .*(--help|\||choose one|number of days).*\n$")
                self.assertEqual((self.calls, self.files(self.stack) == before), ("", True))

    def check_host(self, mode: str) -> str:
        """Runs the deployment's check of this stack, up to the settings."""
        code = 'source "$0/scripts/lib.sh"; source "$0/host/check.sh"; check_settings() { die passed; }; MODE=$1; check'
        return subprocess.run(["bash", "-euc", code, self.stack, mode], capture_output=True, text=True, check=False).stderr

    def test_no_update_skips_a_release(self) -> None:
        self.assertIn("passed", self.check_host("deploy"))
        node = self.stack / "runtime/postgres-1"
        node.mkdir()
        # The second file remains alone if the update to 0.6.0 is interrupted.
        for mark in ["40-backup.yml", "restore-wal"]:
            (node / mark).touch()
            before = self.files(self.stack)
            for line in ["prepare", "configure", "upgrade-nodes"]:
                self.assertIn("files of 0.6.0", self.script(line, 1))
                self.assertEqual((self.calls, self.files(self.stack)), ("", before))
            for mode in ["deploy", "dry-run", "rehearse", "verify"]:
                self.assertIn("files of 0.6.0", self.check_host(mode))
            for mode in ["rollback", "undo", "save-secrets"]:
                self.assertIn("passed", self.check_host(mode))
            (node / mark).unlink()

    def test_a_single_member_of_etcd_is_not_replaced(self):
        settings = self.stack / ".env.production"
        settings.write_text(settings.read_text().replace("COMPOSE_PROFILES=etcd3,", "COMPOSE_PROFILES="))
        self.assertIn("only one member", self.script("replace-etcd-member 1", 1))

    def test_the_only_working_standby_is_not_replaced(self):
        for n, dead, streaming in [(2, "postgres-3", "postgres-2"), (3, "", "postgres-3"), (2, "postgres-3", "postgres-2 postgres-3")]:
            with self.subTest(dead=dead, streaming=streaming):
                self.state(dead, streaming)
                self.assertIn("only working standby", self.script(f"replace-node {n}", 1))
                self.assertNotRegex(self.calls, "reinit| rm ")

    def test_a_broken_standby_is_replaced_also_beside_another(self):
        for dead, streaming, step in [("", "postgres-3", "reinit"), ("postgres-2", "postgres-3", "volume rm"), ("postgres-2 postgres-3", "", "volume rm")]:
            self.state(dead, streaming)
            self.script("replace-node 2", 0)
            self.assertIn(step, self.calls)

    def test_other_procedures_refuse_beside_a_dead_node(self):
        self.state("postgres-3", "postgres-2")
        for line in ["rotate-secrets", "upgrade-nodes", "upgrade-major image"]:
            before = self.files(self.stack)
            self.assertIn("not healthy", self.script(line, 1))
            self.assertEqual(self.files(self.stack), before)

    def test_a_reload_passes_a_container_that_keeps_restarting(self):
        for dead in ["postgres-1", "postgres-3", "gateway"]:
            self.state(dead)
            self.script("reload --signals-only", 0)
            self.assertIn("front-prod bash -c kill", self.calls)

    def test_a_missing_key_makes_no_new_authority(self):
        self.script("make-certs", 0)
        (self.stack / "certs/ca/ca.key").unlink()
        before = self.files(self.stack / "certs")
        self.script("make-certs", 0)
        self.assertIn("ca.key is missing", self.script("make-certs --renew", 1))
        settings = self.stack / ".env.production"
        settings.write_text(settings.read_text().replace("EXTRA_CERT_NAMES=", "EXTRA_CERT_NAMES=db.example.org"))
        self.assertIn("ca.key is missing", self.script("make-certs", 1))
        self.assertTrue(self.files(self.stack / "certs") == before)
        self.script("make-certs --renew-ca", 0)

    def test_a_new_authority_signs_only_when_etcd_trusts_it(self):
        def started(seconds, *services):
            for service in services:
                (self.home / f"started-{service}-prod").write_text(time.strftime("%FT%TZ", time.gmtime(time.time() + seconds)))

        def served():
            return {path: path.read_bytes() for path in self.stack.glob("certs/*/server.crt")}

        others = ["etcd-1", "etcd-3", "prometheus", "postgres-exporter-1", "postgres-exporter-2", "postgres-exporter-3", "meta"]
        self.script("make-certs", 0)
        started(-60, "etcd-2", *others)
        self.script("make-certs --renew", 0)
        before = served()
        self.script("make-certs --renew-ca", 0)
        self.assertTrue(served() == before)
        self.assertEqual((self.stack / "certs/etcd-2/ca.crt").read_text().count("BEGIN"), 2)
        started(60, *others)
        self.assertIn(": etcd-2. ", self.script("make-certs --renew", 1))
        self.assertTrue(served() == before)
        started(60, "etcd-2")
        self.script("make-certs --renew", 0)
        subprocess.run(["openssl", "verify", "-CAfile", self.stack / "certs/ca/current.crt", *served()], check=True, capture_output=True)

    def test_a_rotation_changes_the_password_that_grafana_has_stored(self):
        self.script("prepare", 0)
        self.script("rotate-secrets", 0)
        self.assertIn(f"GRAFANA_PASSWORD={(self.home / 'grafana').read_text().strip()}\n", (self.stack / ".env.production").read_text())

    def test_the_backup_of_the_files_leaves_room(self):
        files, backups = self.home / "storage-data", self.home / "backups"
        for path in [files, backups]:
            path.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=20m", "tmpfs", backups], check=True)
        self.addCleanup(subprocess.run, ["umount", backups], check=True)
        saved = self.stack / "runtime/files-saved"
        (files / "large").write_bytes(bytes(19 * 2**20))

        def refused(kind):
            self.assertIn("they need up to 19 MB", self.script(f"backup-files {kind}", 1))
            self.assertIsNone(re.search("(?m)^run ", self.calls))

        refused("full")
        # The last backup has gone to another repository.
        saved.write_text(f"{int(time.time()) + 5}\n")
        refused("diff")
        (backups / "uploads").mkdir()
        (backups / "uploads/config").touch()
        self.script("backup-files diff", 0)
        saved.write_text("1\n")
        refused("diff")
        os.truncate(files / "large", 10 * 2**20)
        self.script("backup-files full", 0)

    def test_forget_node_needs_the_other_servers(self):
        command = "../../kubernetes/forget-node garden node2"
        lost = "node2 etcd-2 postgres-2"
        for dead in ["node3 etcd-3 postgres-3", "etcd-1", "etcd-3"]:
            with self.subTest(dead):
                self.state(f"{lost} {dead}")
                self.assertIn("would have no quorum", self.script(command, 1))
                self.assertNotIn("delete", self.calls)
        self.state(f"{lost} postgres-3")
        (self.home / "no-leader").touch()
        self.assertIn("there is no leader", self.script(command, 1))
        self.assertNotIn("delete", self.calls)
        (self.home / "no-leader").unlink()
        self.script(command, 0)
        self.assertIn("delete persistentvolume pv-etcd-2", self.calls)


if os.readlink("/proc/self/ns/mnt") == os.readlink(f"/proc/{os.getppid()}/ns/mnt"):
    sys.exit("run this with unshare --net --mount")
unittest.main(argv=[sys.argv[0], *sys.argv[2:]])
