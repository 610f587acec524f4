#!/usr/bin/python3
"""Checks that scripts/check-settings refuses what Compose, a service or the agent would, and nothing that they accept.

    unshare --net setting_values.py STACK AGENT [TEST...]

The schedules are compared with the program AGENT, if it exists.
"""

import os
import pathlib
import re
import subprocess
import sys
import tempfile
import unittest

stack, agent = pathlib.Path(sys.argv[1]).resolve(), pathlib.Path(sys.argv[2]).resolve()
SCHEDULES = ["Sun 02:00", "mon, thu 2:00", "mon-sat 03:00", "sun 02:00 UTC", "Fri - Mon 23:59utc", "Tues., Wednesday, 0:00", "DAILY  01:30",
             "monthly 02 3:30", "monthly 31 00:00", "Weekly", "weekly utc", "OFF", "false"]
NO_SCHEDULES = ["sun 24:00", "sun 2:0", "sun 02:00 CET", "su 02:00", "mon thu 02:00", "mon- 02:00", "mondays 02:00", "monthly 32 01:00",
                "monthly 0 01:00", "weekly 02:00", "daily,mon 02:00", "02:00", "sun", "0 2 * * 0", "utc", ", 02:00"]
# The agent reads `garden` only if Patroni's sections exist.
MEMBER = """scope: garden
name: one
restapi: {listen: "127.0.0.1:8008", connect_address: "192.0.2.1:8008"}
etcd3: {host: "127.0.0.1:2379"}
postgresql: {listen: "127.0.0.1:5432", connect_address: "192.0.2.1:5432", data_dir: data, authentication: {superuser: {username: a}, replication: {username: b}}}
"""
# KEY: accepted values, refused values
VALUES = {
    "BACKUP_SCHEDULE_FULL": (SCHEDULES, NO_SCHEDULES),
    "JWT_EXPIRY": (["3600"], ["1h", "3600s", "1.5"]),
    "BIND_DATABASE": (["0.0.0.0", "10.0.0.255", "[::1]", "2001:db8::1"], ["localhost", "10.0.0.0/24", "10.0.0.1:5000", "10.0.0.256", "10.0.0.1,10.0.0.2"]),
    "BIND_MONITORING": (["127.0.0.1"], ["*"]),
    "AUTH_MEMORY": (["512m", "1.5G", "1gb", "536870912"], ["512", "1 gigabyte", "512Mi"]),
    "OWN_MEMORY": (["512Mi"], []),
    "REST_CPUS": (["2", "0.5"], ["0,5", "500m"]),
    "AUTH_IMAGE": (["supabase/gotrue:v2.196.0", "example.org:5000/auth@sha256:" + "a" * 64], ["https://example.org/auth", "supabase/GoTrue", "auth:"]),
    "LOG_MAX_SIZE": (["20m"], ["large"]),
    "LOG_MAX_FILES": (["5"], ["0"]),
    "ETCD_QUOTA_BYTES": (["2147483648"], ["2GB"]),
    "ETCD_2_STATE": (["existing"], ["old"]),
    "ETCD_INITIAL_CLUSTER": (["etcd-1=https://etcd-1:2380"], ["etcd-1,etcd-2", "etcd-1=https://etcd-1:2380, etcd-2=https://etcd-2:2380"]),
    "COMPOSE_PROJECT_NAME": (["gardenos-prod"], ["My Garden"]),
    "PROMETHEUS_RETENTION": (["30d", "1y2w"], ["30", "30 days"]),
    "PG_MAJOR": (["17"], ["17.2"]),
    "MAX_CONNECTIONS": (["25", "300"], ["20", "300000"]),
    "PGRST_DB_MAX_ROWS": (["1000"], ["1,000"]),
    "STORAGE_FILE_SIZE_LIMIT": (["52428800"], ["50MB"]),
    "STORAGE_DELETE_AFTER_MINUTES": (["60"], ["1h"]),
    "STORAGE_S3_ENDPOINT": (["http://bucket:8333"], ["s3.example.org"]),
    "SUPABASE_PUBLIC_URL": (["https://example.org/api"], ["example.org"]),
    "PUBLIC_CERTIFICATE": (["own", "/etc/site.pem"], ["letsencrypt"]),
    "BACKUP_S3_ENDPOINT": (["s3.example.org:9000", "https://s3.example.org"], ["http://s3.example.org"]),
    "BACKUP_S3_URI_STYLE": (["host"], ["virtual"]),
    "ALERT_EMAIL": (["me@example.org"], ["me.example.org"]),
    "BUILD_ARGUMENTS": (["PGDG=no,PIGSTY=yes"], ["PIGSTY=true", "PIGSTY=yes,PGDG=0"]),
    "CUSTOM_EXTENSIONS": (["pg_net,supabase_vault"], ["pg_net,vault"]),
    "JWT_SECRET": (["a" * 32], ["a" * 31]),
    "REALTIME_DB_ENC_KEY": (["a" * 16], ["a" * 32]),
}


class Values(unittest.TestCase):
    def refused_keys(self, text):
        with tempfile.NamedTemporaryFile("w") as file:
            file.write(text)
            file.flush()
            done = subprocess.run([stack / "scripts/check-settings", "--quiet"], env=os.environ | {"GARDENOS_ENV": file.name},
                                  capture_output=True, text=True, check=False)
        keys = set(re.findall(r"(?m)^error: (\w+) in line \d+ ", done.stderr))
        self.assertEqual(done.returncode, int(bool(keys)), done.stderr)
        return keys

    def test_the_template_passes(self):
        self.assertEqual(self.refused_keys((stack / ".env.production.example").read_text()), set())

    def test_each_wrong_value_is_named(self):
        for is_wrong in [False, True]:
            for n in range(len(NO_SCHEDULES)):
                chosen = {key: lists[is_wrong][n] for key, lists in VALUES.items() if n < len(lists[is_wrong])}
                with self.subTest(n=n, is_wrong=is_wrong):
                    text = "COMPOSE_PROFILES=supabase,tls\nBACKUP_TYPE=s3\n" + "".join(f"{key}={value}\n" for key, value in chosen.items())
                    self.assertEqual(self.refused_keys(text), set(chosen) if is_wrong else set(), text)

    @unittest.skipUnless(agent.exists(), "the agent is not built")
    def test_the_agent_reads_the_same_schedules(self):
        for text in SCHEDULES + NO_SCHEDULES:
            with self.subTest(text), tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
                file.write(f'{MEMBER}garden:\n  backup:\n    full: "{text}"\n')
                file.flush()
                done = subprocess.run([agent, "--validate-config", "-i", file.name], capture_output=True, text=True, check=False)
                self.assertEqual("garden.backup.full" in done.stdout + done.stderr, text in NO_SCHEDULES, done.stdout + done.stderr)


unittest.main(argv=[sys.argv[0], *sys.argv[3:]])
