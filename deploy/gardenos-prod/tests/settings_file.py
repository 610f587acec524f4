#!/usr/bin/python3
"""Checks that a settings file that was edited by hand is read as Compose reads it, or refused before anything changes.
Needs root and Compose, and no engine.

    settings_file.py PROJECT PATH [TEST...]

PATH has the programs of the operator's machine.
"""

import hashlib
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import unittest

import yaml

project, laptop = pathlib.Path(sys.argv[1]).resolve(), sys.argv[2]
TEMPLATE = (project / "deploy/gardenos-prod/.env.production.example").read_text()
READABLE = ["{}=plain", "{}=", "{}=8 # two months", "{}=two words  ", "{} = spaced", "  {}=indented", "\t{}=\ttabs\t", "export {}=exported",
            "{}=windows\r", '{}="a # b" # comment\r', "{}='it is \"so\"'", '{}="it\'s"', '{}=" padded "', "{}=a#b", "{}=#fff", "{}=a=b==",
            "{}=Gärtnerei à", "{}=no\u00a0break", "{}=O'Neil", "{}=back\\slash", "{}='$2y$10$hash'", '{}=""', "# {}=comment", "{0}=same\n{0}='same'"]
# Each is the last line of the file.
UNREADABLE = ["SMTP_HOST", "SMTP_HOST: secret", "SMTP HOST=secret", 'SMTP_PASS="secret', "SMTP_PASS='secret'x", "SMTP_PASS=secret$x",
              'SMTP_PASS="secret${X}"', "SMTP_PASS='secret${X}'", 'SMTP_PASS="secret\\n"', "SMTP_PASS= # secret", "SMTP_PASS=secret\t# x", "SMTP_PASS=secret #1",
              "SMTP_PASS=secret\u00a0", "SMTP_PASS=secret\u205f", "SMTP_PASS=\u1680secret",
              "SMTP_PASS=secret\rA=b", "SMTP_PASS=secret\udce4", "BACKUP_TYPE=local\nBACKUP_TYPE=s3",
              "POSTGRES_DB=\nPOSTGRES_DB=shop", "DATABASE_PORT=5000\nexport DATABASE_PORT=6000"]
INVALID = ["NODES_MEMORY_MB=4G", "NODES_CPUS=1.5", "MAX_CONNECTIONS=0200", "DATABASE_PORT=70000", "BACKUP_TYPE=S3", "BACKUP_RETENTION_FULL=two",
           "POSTGRES_DB=a/b", "PUBLIC_HOST=https://example.org"]


class SettingsFile(unittest.TestCase):
    def setUp(self):
        self.work = pathlib.Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.work)
        self.stack = self.work / "deploy/gardenos-prod"
        shutil.copytree(project / "deploy", self.work / "deploy",
                        ignore=shutil.ignore_patterns("runtime", "certs", ".env", ".env.production", "*.override.yml", "tests", "ansible"))
        self.file = self.stack / ".env.production"
        (self.work / "bin").mkdir()
        for name in ["docker", "ssh", "kubectl", "systemctl"]:
            (self.work / "bin" / name).symlink_to(shutil.which("false"))

    def write(self, text):
        self.file.write_bytes(text.encode(errors="surrogateescape"))

    def call(self, *command, path=os.environ["PATH"]):
        return subprocess.run(command, cwd=self.stack, stdin=subprocess.DEVNULL, capture_output=True, text=True, errors="replace", check=False,
                              env={"PATH": f"{self.work}/bin:{path}", "HOME": self.work, "LANG": "C.UTF-8"})

    def succeeds(self, *command):
        result = self.call(*command)
        self.assertEqual(result.returncode, 0, result.stderr)
        return result

    def shell(self, script):
        return self.succeeds("bash", "-euo", "pipefail", "-c", f"source scripts/lib.sh; {script}").stdout

    def refused(self, text, command="scripts/prepare", *options):
        self.write(text)
        before = self.file.read_bytes(), sorted(self.stack.iterdir())
        result = self.call(command, *options)
        self.assertEqual(result.returncode, 1)
        self.assertRegex(result.stderr, rf"error: .*\bline {text.count(chr(10)) + 1}\b")
        self.assertEqual((self.file.read_bytes(), sorted(self.stack.iterdir())), before)
        return result.stderr

    def test_scripts_and_compose_agree(self):
        keys = [f"KEY_{number}" for number in range(len(READABLE))]
        self.write("\ufeff" + "\n".join(line.format(key) for line, key in zip(READABLE, keys, strict=True)))
        service = {"image": "none", "environment": {key: f"${{{key}:-}}" for key in keys}}
        (self.stack / "docker-compose.yml").write_text(yaml.safe_dump({"services": {"one": service}}))
        # With the real client, and a locale that is not UTF-8.
        config = subprocess.run([self.stack / "scripts/compose", "config"], capture_output=True, encoding="utf-8", check=True,
                                env=os.environ | {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}).stdout
        wanted = {key: value.replace("$$", "$") for key, value in yaml.safe_load(config)["services"]["one"]["environment"].items()}
        for first in [":", "read_settings"]:
            values = self.shell(f'{first}; for key in {" ".join(keys)}; do setting $key; echo; done').split("\n")
            self.assertEqual(dict(zip(keys, values, strict=False)), wanted)
        kubernetes = self.shell("""need_readable_settings; PYTHONPATH=../kubernetes/gardenos /usr/bin/python3 -c 'from from_compose import *
print(json.dumps(read_variables(Path(sys.argv[1]))))' <(settings_lines)""")
        self.assertEqual(dict.fromkeys(keys, "") | yaml.safe_load(kubernetes), wanted)

    def test_unreadable_lines_are_named_without_their_values(self):
        for line in UNREADABLE:
            with self.subTest(ascii(line)):
                self.assertNotIn("secret", self.refused(f"# Ours\n\n{line}"))

    def test_invalid_values_are_named(self):
        for line in INVALID:
            with self.subTest(line):
                self.assertIn(f"error: {line.split('=')[0]} ", self.refused(f"# Ours\n{line}"))

    def test_utf_16_is_named(self):
        self.file.write_text(TEMPLATE, encoding="utf-16")
        self.assertRegex(self.call("scripts/prepare").stderr, r"^error: line 1 .*UTF-8.*\nerror: nothing was changed")

    def test_every_procedure_refuses_first(self):
        for command in ["make-secrets", "make-certs", "compute-parameters", "configure", "rotate-secrets", "upgrade-major", "upgrade-nodes",
                        "restore-cluster", "create-from-backup", "replace-node 1", "replace-etcd-member 1", "developer-settings",
                        "../../kubernetes/gardenos/prepare"]:
            with self.subTest(command):
                self.refused(TEMPLATE + "BACKUP_TYPE=s3", *f"scripts/{command}".split())

    def test_the_deployment_refuses_in_its_check(self):
        script = """for file in scripts/lib.sh host/*.sh; do var=$0; source "$file"; done; here=$PWD/host received=$0 MODE=$1
            detect() { echo detected; exit; }; check"""
        for name in [self.work / "settings", self.file]:
            name.write_text("A=1\nA=2\n")
            result = self.call("bash", "-euo", "pipefail", "-c", script, self.work, "deploy")
            self.assertEqual((result.returncode, result.stdout), (1, ""))
            self.assertIn("line 2", result.stderr)
            self.assertEqual(self.succeeds("bash", "-euo", "pipefail", "-c", script, self.work, "rollback").stdout, "detected\n")
            name.write_text(TEMPLATE)
            result = self.succeeds("bash", "-euo", "pipefail", "-c", script, self.work, "deploy")
            self.assertEqual((result.stdout, result.stderr), ("detected\n", ""))

    def test_settings_that_do_not_fit_together_are_named_before_they_are_installed(self):
        self.succeeds("scripts/make-secrets")
        key = self.shell("setting ANON_KEY")
        for lines, said in [("BACKUP_TYPE=s3", "BACKUP_S3_BUCKET"), (f"JWT_SECRET={'a' * 32}\nANON_KEY={key}", "not signed"),
                            ("DATABASE_PORT=5001", "DATABASE_READ_PORT"), ("PUBLIC_HOST=crm.example.org", "COMPOSE_PROFILES")]:
            with self.subTest(said):
                (self.work / "mine").write_text(f"{lines}\n" + ("" if "HOST" in lines else "COMPOSE_PROFILES=etcd3,supabase\n"))
                result = self.call("scripts/check-settings", self.work / "mine")
                self.assertRegex(result.stderr, f"error: .*{said}")
                self.assertEqual(result.returncode, 1)
        (self.work / "mine").write_text("COMPOSE_PROFILES=etcd3\nBIND_DATABASE=192.0.2.1\nDATABASE_PORT=5432\nGRAFANA_PORT=5001\n")
        self.succeeds("scripts/check-settings", self.work / "mine")

    def test_a_deleted_passphrase_is_not_replaced(self):
        self.succeeds("scripts/prepare")
        self.shell("set_setting BACKUP_CIPHER_PASS ''")
        self.assertIn("runtime/applied/.env.production", self.call("scripts/prepare").stderr)
        self.assertEqual(self.shell("setting BACKUP_CIPHER_PASS"), "")

    def test_a_failing_docker_is_not_taken_for_a_stopped_stack(self):
        self.succeeds("scripts/prepare")
        self.succeeds("scripts/make-certs", "--renew-ca")
        for command in ["reload", "make-certs --renew", "make-certs --renew-ca"]:
            with self.subTest(command):
                self.assertEqual(self.call(*f"scripts/{command}".split()).returncode, 1)

    def test_prepare_uses_edited_lines(self):
        text = TEMPLATE.replace("\nPOSTGRES_PASSWORD=", "\nexport POSTGRES_PASSWORD=mine").replace("FULL=4", "FULL = 8 # two months")
        text = text.replace("NODES_MEMORY_MB=", "NODES_MEMORY_MB=2400") + "SMTP_HOTS=mail\nAUTH_MEMORY=1g\nSTORAGE_TENANT=stub\n DEVELOPER_PASSWORD=\n"
        self.write(text.replace("\n", "\r\n"))
        self.assertRegex(self.succeeds("scripts/prepare").stderr, rf"^warning: SMTP_HOTS .*line {TEMPLATE.count(chr(10)) + 1}\b.*\n$")
        node = self.stack / "runtime/postgres-1"
        self.assertIn('{password: "mine"}', (node / "90-secrets.yml").read_text())
        self.assertIn(b"repo1-retention-full=8\n", (node / "pgbackrest.conf").read_bytes())
        self.assertEqual(len(self.shell("setting DEVELOPER_PASSWORD")), 40)

    def test_a_change_replaces_the_setting_in_any_form(self):
        self.write("# A=0\nexport A = 1 # why\r\nAB=2\nA='1'\nB=3 # old\nC=4")
        self.shell(r"set_setting A 'x\n&y'; set_setting B ''; set_setting D 5; need_readable_settings")
        self.assertEqual(self.file.read_text(), "# A=0\nA=x\\n&y # why\nAB=2\nA=x\\n&y\nB=\nC=4\nD=5\n")

    def test_saved_secrets_stay_current_until_a_value_changes(self):
        text = TEMPLATE.replace("\nJWT_SECRET=", '\nJWT_SECRET="quoted"')
        # What version 0.5.0 has stored.
        stored = hashlib.sha256("".join(re.findall(r"(?m)^(?:BACKUP_(?:TYPE|S3_|CIPHER)|STORAGE_S3_|PG_MAJOR|JWT_SECRET|POSTGRES_PASSWORD).*\n", text)).encode())
        for edited in [text, text.replace("PG_MAJOR=15", "export PG_MAJOR=15 # ours")]:
            self.write(edited)
            self.assertEqual(self.shell("recovery_digest").split()[0], stored.hexdigest())

    def test_a_recovery_reads_the_same_on_the_operators_machine(self):
        for text, said in {"\ufeffexport BACKUP_TYPE = 's3' # à\r\n": "recovering with", "BACKUP_TYPE=local\n": "nothing to recover from",
                           "BACKUP_TYPE=local\nBACKUP_TYPE=s3\n": "line 2"}.items():
            self.write(text)
            self.succeeds("tar", "-cf", "secrets.tar", ".env.production")
            result = self.call("sh", "../deploy-gardenos-prod-to-hetzner.sh", "--recover", "--secrets", "secrets.tar", "server.invalid", path=laptop)
            self.assertIn(said, result.stdout + result.stderr)


unittest.main(argv=[sys.argv[0], *sys.argv[3:]])
