#!/usr/bin/python3
"""Checks that files with secrets reach neither git nor other users, whatever they are called. Needs root and no server.

    leaks.py PROJECT PATH

PATH has the programs of the operator's machine. Stand-ins replace ssh and kubectl.
"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest

project, laptop = pathlib.Path(sys.argv[1]).resolve(), sys.argv[2]
# Stores what it is sent in RECEIVED, and fails at the first command of the deployment.
SSH = r"""#!/bin/bash
command=${*: -1} name=/var/tmp/gardenos-received.test
case $command in
    mktemp*) echo $name ;;
    tar*) exec sh -c "${command//$name/$RECEIVED}" ;;
    umask*) cat >/dev/null ;;
    *) exit 1 ;;
esac
"""
# Three nodes without volumes, before the first start.
KUBECTL = """#!/bin/sh
case $* in *version*) echo '"minor": "34"' ;; *taints*) echo xxx ;; *'service haproxy'*) echo 10.43.0.101 ;; *'secret first-start'*) echo awaited ;; esac
"""


class Leaks(unittest.TestCase):
    def setUp(self):
        self.work = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.work)
        self.work.chmod(0o755)
        self.clone, self.received = self.work / "my clone", self.work / "received"
        self.stack = self.clone / "deploy/gardenos-prod"
        shutil.copytree(project / "deploy", self.clone / "deploy", ignore=shutil.ignore_patterns("runtime", "certs", ".env", ".env.production", "tests", "ansible"))
        shutil.copy(project / ".gitignore", self.clone)
        self.received.mkdir()
        (self.work / "bin").mkdir()
        for name, text in {"ssh": SSH, "kubectl": KUBECTL}.items():
            (self.work / "bin" / name).write_text(text)
            (self.work / "bin" / name).chmod(0o755)
        self.succeeds("git", "init", "-q")

    def call(self, *command, path=os.environ["PATH"]):
        return subprocess.run(command, cwd=self.clone, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, umask=0o022,
                              env={"PATH": f"{self.work}/bin:{path}", "HOME": self.work, "RECEIVED": self.received})

    def succeeds(self, *command):
        result = self.call(*command)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result.stdout + result.stderr

    def deploy(self, *options):
        said = self.call("sh", "deploy/deploy-gardenos-prod-to-hetzner.sh", *options, "server.invalid", path=laptop).stderr
        self.assertTrue((self.received / "deploy/gardenos-prod/docker-compose.yml").exists(), said)
        return said

    def secret(self, file):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("SMTP_PASS=secret\n")
        file.chmod(0o644)
        return file

    def git_would_add(self):
        return self.succeeds("git", "ls-files", "-z", "--others", "--exclude-standard").split("\0")

    def others_can_read(self, file):
        self.assertTrue(file.exists())
        return subprocess.run(["test", "-r", file], user=65534, group=65534, extra_groups=[], check=False).returncode == 0

    def test_git_ignores_the_manuals_names_and_all_that_is_beside_the_template(self):
        before = self.git_would_add()
        for name in ["my.env", "secrets.tar", "deploy/gardenos-prod/my.env", "deploy/gardenos-prod/production", "deploy/gardenos-prod/.env.production~"]:
            self.secret(self.clone / name)
        self.assertEqual(set(self.git_would_add()), set(before))

    def test_the_settings_are_hidden_under_any_name(self):
        for name in ["prod.conf", "#1 [live]*.txt", "my notes/!server "]:
            with self.subTest(name):
                file = self.secret(self.clone / name)
                self.assertTrue(self.others_can_read(file))
                self.deploy("--settings", name)
                self.assertFalse(name in self.git_would_add())
                self.assertFalse(self.others_can_read(file))

    def test_the_archive_of_a_recovery_is_hidden(self):
        (self.work / ".env.production").write_text("BACKUP_TYPE=s3\n")
        self.succeeds("tar", "-C", self.work, "-cf", "lost", ".env.production")
        self.deploy("--recover", "--secrets", "lost")
        self.assertFalse("lost" in self.git_would_add())
        self.assertFalse(self.others_can_read(self.clone / "lost"))

    def test_settings_that_git_keeps_are_reported(self):
        self.succeeds("git", "add", self.secret(self.clone / "tracked"))
        self.assertIn("git tracks tracked", self.deploy("--settings", "tracked"))
        (self.clone / ".gitignore").write_text("!wanted\n")
        self.assertIn("git would add wanted", self.deploy("--settings", self.secret(self.clone / "wanted")))

    def test_only_the_stacks_files_are_sent_from_beside_the_template(self):
        own = {file.name for file in self.stack.iterdir() if file.is_dir()} | {".env.production.example", "docker-compose.yml", "README.md"}
        for name in ["my.env", "staging", "old.yml"]:
            self.secret(self.stack / name)
        self.deploy()
        self.assertEqual({file.name for file in (self.received / "deploy/gardenos-prod").iterdir()}, own)

    def test_other_users_of_the_server_read_nothing(self):
        base = self.work / "opt"
        # The first was installed by version 0.5.0.
        self.assertTrue(self.others_can_read(self.secret(base / "deploy/gardenos-prod/my.env")))
        self.secret(self.stack / "patroni/notes")
        self.deploy()
        self.succeeds("bash", "-euc", 'say() { :; }; source "$0/host/install.sh"; received=$1 base=$2 var=$3 MODE=deploy BUILD=no; install_files',
                      self.stack, self.received, base, self.work)
        for name in ["my.env", "patroni/notes"]:
            self.assertFalse(self.others_can_read(base / "deploy/gardenos-prod" / name), name)

    def test_git_gets_the_manifests_for_kubernetes_without_the_secrets(self):
        garden = self.clone / "my-garden"
        key = self.secret(garden / "passwords/s3-key")
        for _ in range(2):
            self.succeeds("deploy/kubernetes/prepare", "my-garden")
            self.assertEqual([name for name in self.git_would_add() if name.startswith("my-garden")], ["my-garden/kustomization.yaml", "my-garden/patroni.yml"])
        self.assertFalse(self.others_can_read(key))
        self.assertNotIn("gitignore", (garden / "generated/kustomization.yaml").read_text())
        self.succeeds("git", "add", "-f", key)
        self.assertIn("git tracks secrets in my-garden", self.succeeds("deploy/kubernetes/prepare", "my-garden"))

    def test_the_receivers_on_kubernetes_reach_the_members_in_a_secret(self):
        hook = "https://example.org/only-for-this-test"
        self.succeeds("deploy/kubernetes/prepare", "my-garden")
        (self.clone / "my-garden/passwords/notify.yml").write_text(f"garden: {{notify: {{webhook: '{hook}'}}}}\n")
        self.succeeds("deploy/kubernetes/prepare", "my-garden")
        self.assertIn(hook, (self.clone / "my-garden/generated/secrets/postgres-config/notify.yml").read_text())
        self.assertFalse([name for name in self.git_would_add() if name.endswith("notify.yml")])


unittest.main(argv=sys.argv[:1])
