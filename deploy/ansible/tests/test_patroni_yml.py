"""Variables become patroni.yml: python3 deploy/ansible/tests/test_patroni_yml.py"""

import json
import sys
import unittest
from pathlib import Path

ANSIBLE = Path(__file__).parent.parent
sys.dont_write_bytecode = True
sys.path.insert(0, str(ANSIBLE / "roles/garden_agent/filter_plugins"))

import patroni_yml

SCHEMA = json.loads((ANSIBLE / "roles/garden_agent/files/patroni.schema.json").read_text())


def made(**variables):
    return patroni_yml.settings({f"patroni_{name}": value for name, value in variables.items()}, SCHEMA)


class Variables(unittest.TestCase):
    def test_a_name_is_a_path(self):
        self.assertEqual(
            made(scope="a", postgresql_data_dir="/d", bootstrap_dcs_ttl=20, superuser_password="x", tags={"nosync": True}),
            {
                "scope": "a",
                "postgresql": {"data_dir": "/d", "authentication": {"superuser": {"password": "x"}}},
                "bootstrap": {"dcs": {"ttl": 20}},
                "tags": {"nosync": True},
            },
        )

    def test_a_section_can_be_given_as_a_whole_and_in_parts(self):
        self.assertEqual(
            made(watchdog={"mode": "off"}, watchdog_mode="required", watchdog_device="/dev/w"),
            {"watchdog": {"mode": "off", "device": "/dev/w"}},
        )

    def test_lists_of_small_mappings_as_roles_write_them(self):
        file = made(
            postgresql_parameters=[{"option": "work_mem", "value": "8MB"}],
            postgresql_authentication=[{"type": "superuser", "username": "postgres", "password": "x"}],
            postgresql_callbacks=[{"event": "on_stop", "script": ""}, {"event": "on_start", "script": "/s"}],
            postgresql_pg_hba=[{"type": "host", "database": "all", "user": "all", "address": "::/0", "method": "md5"}],
            bootstrap_initdb=[{"option": "encoding", "value": "UTF8"}, {"option": "data-checksums"}],
            bootstrap_dcs_slots=[{"name": "a", "type": "physical"}],
        )
        self.assertEqual(
            file,
            {
                "postgresql": {
                    "parameters": {"work_mem": "8MB"},
                    "authentication": {"superuser": {"username": "postgres", "password": "x"}},
                    "callbacks": {"on_start": "/s"},
                    "pg_hba": ["host all all ::/0 md5"],
                },
                "bootstrap": {
                    "initdb": [{"encoding": "UTF8"}, "data-checksums"],
                    "dcs": {"slots": {"a": {"type": "physical"}}},
                },
            },
        )

    def test_replica_methods_have_sections(self):
        method = {"postgresql_backrest": [{"option": "command", "value": "/c"}]}
        file = made(postgresql_create_replica_methods=["backrest", "basebackup"], **method)
        self.assertEqual(file["postgresql"]["backrest"], {"command": "/c"})
        self.assertEqual(patroni_yml.unknown({"patroni_postgresql_backrest": {}}, SCHEMA), ["patroni_postgresql_backrest"])

    def test_the_section_of_etcd(self):
        self.assertEqual(made(etcd_hosts="a:1"), {"etcd3": {"hosts": "a:1"}})
        self.assertEqual(made(etcd_hosts="a:1", dcs="etcd"), {"etcd": {"hosts": "a:1"}})

    def test_a_rest_api_without_a_password(self):
        self.assertEqual(made(restapi_username="admin", restapi_password="", restapi_listen=":1"), {"restapi": {"listen": ":1"}})

    def test_receivers_and_proxies(self):
        file = made(garden_notify_webhook="https://example.org/a", garden_notify_command="", garden_notify_check=False, garden_proxies=["a:5000"])
        self.assertEqual(file, {"garden": {"notify": {"webhook": "https://example.org/a", "check": False}, "proxies": ["a:5000"]}})

    def test_unknown_variables(self):
        given = {"patroni_scop": 1, "patroni_scope": 1, "patroni_install_from_pip": 1, "patroni_haproxy_servers": []}
        self.assertEqual(patroni_yml.unknown(given, SCHEMA), ["patroni_scop"])

    def test_changes_are_those_of_meaning(self):
        old = {"postgresql": {"parameters": {"port": "5432"}}, "a": True, "secret": "x"}
        new = {"postgresql": {"parameters": {"port": 5432, "b": 1}}, "a": "true", "secret": "y"}
        self.assertEqual(patroni_yml.changes(new, old), ["postgresql.parameters.b", "secret"])
        self.assertEqual(patroni_yml.changes({"a": 1}, None), ["a"])
        self.assertEqual(patroni_yml.changes({}, {"namespace": "/service/"}), [])
        self.assertEqual(patroni_yml.changes({"namespace": "/other/"}, {}), ["namespace"])


if __name__ == "__main__":
    unittest.main()
