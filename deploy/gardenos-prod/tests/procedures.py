#!/usr/bin/python3
"""Checks that the long scripts outlive their terminal, and stop at Ctrl-C. Needs root, and no engine.

    procedures.py STACK [TEST...]
"""

import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import unittest

from terminal import Terminal

source = pathlib.Path(sys.argv[1]).resolve()
SCRIPTS = ["restore-cluster --yes", "create-from-backup --yes", "upgrade-major image", "upgrade-nodes", "rotate-secrets --apply",
           "replace-node 1", "replace-etcd-member 1"]
# Each call waits for the test, and then fails.
DOCKER = """#!/bin/bash
touch "$HOME/called"
for _ in {1..1200}; do
    if [ -e "$HOME/go" ]; then touch "$HOME/survived"; exit 1; fi
    sleep 0.05
done
"""
ASKS = """#!/bin/bash
set -euo pipefail
source "${0%/*}/lib.sh"
source "${0%/*}/procedure.sh"
detach procedure advice "$@"
confirm Really?
docker || true
printf '%s|' "$@"
seq 100000
echo complaint >&2
exit 7
"""


class Procedures(unittest.TestCase):
    def setUp(self):
        self.work = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.work)
        for name in ["scripts", "host"]:
            shutil.copytree(source / name, self.work / name)
        shutil.copy(source / ".env.production.example", self.work / ".env.production")
        for name in ["runtime", "bin"]:
            (self.work / name).mkdir()
        for name, text in {"bin/docker": DOCKER, "bin/docker-compose": DOCKER, "scripts/asks": ASKS}.items():
            (self.work / name).write_text(text)
            (self.work / name).chmod(0o755)
        self.env = {"PATH": f"{self.work}/bin:{os.environ['PATH']}", "HOME": str(self.work)}

    def command(self, line):
        return f"{self.work}/scripts/{line}".split()

    def call(self, command, answer=""):
        return subprocess.run(command, env=self.env, input=answer, capture_output=True, text=True, check=False, timeout=60)

    def started(self, line, answer=""):
        for name in ["called", "go", "survived"]:
            (self.work / name).unlink(missing_ok=True)
        terminal = Terminal(self.command(line), self.env)
        terminal.type(answer)
        deadline = time.monotonic() + 60
        while not (self.work / "called").exists():
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.05)
        return terminal

    def log(self):
        return (self.work / "runtime/procedure.log").read_text()

    def test_each_script_outlives_its_terminal(self):
        for line in SCRIPTS:
            with self.subTest(line):
                terminal = self.started(line)
                terminal.close()
                (self.work / "go").touch()
                self.assertEqual(terminal.status(), 1)
                self.assertTrue((self.work / "survived").exists())

    def test_each_script_stops_at_ctrl_c(self):
        for line in SCRIPTS:
            with self.subTest(line):
                terminal = self.started(line)
                terminal.type("\x03")
                terminal.expect("interrupted: ")
                self.assertEqual(terminal.status(), 130)

    def test_the_log_has_what_the_terminal_has_missed(self):
        terminal = self.started("asks", "y\n")
        terminal.close()
        (self.work / "go").touch()
        self.assertEqual(terminal.status(), 7)
        for text in ["100000\n", "complaint", "asks has ended with status 7\n"]:
            self.assertIn(text, self.log())

    def test_a_closed_terminal_answers_no(self):
        terminal = Terminal(self.command("asks"), self.env)
        terminal.expect("[y/N]")
        terminal.close()
        self.assertEqual(terminal.status(), 1)
        self.assertIn("nothing was changed", self.log())
        self.assertFalse((self.work / "called").exists())

    def test_arguments_streams_and_status_pass_even_if_the_disk_is_full(self):
        (self.work / "go").touch()
        (self.work / "runtime/procedure.log").symlink_to("/dev/full")
        result = self.call([*self.command("asks"), "a b", "", "$c"], "yes\n")
        self.assertEqual(result.returncode, 7)
        self.assertTrue(result.stdout.startswith("a b||$c|1\n") and result.stdout.endswith("\n100000\n"))
        self.assertIn("complaint", result.stderr)

    def test_a_second_procedure_names_the_first_and_how_to_stop_it(self):
        terminal = self.started("asks", "y\n")
        terminal.close()
        said = self.call(self.command("upgrade-major --done")).stderr
        self.assertIn("scripts/asks is still running", said)
        os.killpg(int(re.search(r"kill -INT -- -(\d+)", said)[1]), signal.SIGINT)
        self.assertEqual(terminal.status(), 130)
        self.assertIn("there was no upgrade", self.call(self.command("upgrade-major --done")).stderr)

    def test_sigterm_is_passed_on(self):
        terminal = self.started("asks", "y\n")
        os.kill(terminal.pid, signal.SIGTERM)
        self.assertEqual(terminal.status(), 143)

    def test_a_failed_upgrade_keeps_the_old_data(self):
        (self.work / "go").touch()
        (self.work / "runtime/upgrade").mkdir()
        for name in ["image", "major", "unfinished"]:
            (self.work / "runtime/upgrade" / name).touch()
        self.assertIn("the old data is still needed", self.call(self.command("upgrade-major --done")).stderr)
        self.assertFalse((self.work / "called").exists())


unittest.main(argv=[sys.argv[0], *sys.argv[2:]])
