#!/usr/bin/python3
"""Checks scripts/replace-etcd-member on three processes of etcd. A stand-in for Docker maps the containers to them.

    unshare --net --mount etcd_member.py STACK [TEST...]
"""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time
import unittest

source = pathlib.Path(sys.argv[1]).resolve()
# Member N has the address 127.0.0.1N, and no TLS.
DOCKER = r"""#!/bin/bash
set -- "${@//https:/http:}"
[[ $* =~ etcd-([123]) ]] || exit 0
n=${BASH_REMATCH[1]}
runs() { kill -0 "$(cat "$HOME/$n.pid" 2>/dev/null)" 2>/dev/null; }
case " $* " in
    ' exec '*) runs && set -- "${@//127.0.0.1:/127.0.0.1$n:}" && exec "${@:3}" ;;
    *' stop '* | *' rm -sf '*) ! runs || kill -9 "$(<"$HOME/$n.pid")"; rm -f "$HOME/$n.pid" ;;
    ' volume rm '*) [ ! -e "$HOME/in-use" ] && rm -rf "${HOME:?}/$n.data" ;;
    *' up '*)
        # Unlike a container, a process would inherit the script's lock and pipes.
        for fd in {3..99}; do exec {fd}>&-; done
        setsid etcd --name "etcd-$n" --data-dir "$HOME/$n.data" --initial-cluster etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380 \
            --initial-cluster-state "$(sed -n "s/^ETCD_${n}_STATE=//p" "$HOME/.env.production")" \
            --listen-client-urls "http://127.0.0.1$n:2379" --advertise-client-urls "http://etcd-$n:2379" \
            --listen-peer-urls "http://127.0.0.1$n:2380" --initial-advertise-peer-urls "http://etcd-$n:2380" >"$HOME/$n.log" 2>&1 </dev/null &
        echo $! >"$HOME/$n.pid"
        ;;
esac
"""


class Replacement(unittest.TestCase):
    def setUp(self):
        self.work = pathlib.Path(tempfile.mkdtemp(dir="/dev/shm"))
        self.addCleanup(shutil.rmtree, self.work)
        shutil.copytree(source / "scripts", self.work / "scripts")
        shutil.copy(source / ".env.production.example", self.work / ".env.production")
        for name in ["runtime", "bin"]:
            (self.work / name).mkdir()
        (self.work / "bin/docker").write_text(DOCKER)
        (self.work / "bin/docker").chmod(0o755)
        self.env = {"PATH": f"{self.work}/bin:{os.environ['PATH']}", "HOME": str(self.work), "ETCDCTL_API": "3"}
        for n in [1, 2, 3]:
            self.addCleanup(self.docker, "compose", "stop", f"etcd-{n}")
            self.docker("compose", "up", f"etcd-{n}")
        self.await_health(1, 2, 3)
        self.etcdctl(1, "put", "key", "kept")
        self.members = self.etcdctl(1, "member", "list").stdout

    def docker(self, *arguments):
        return subprocess.run(["docker", *arguments], env=self.env, capture_output=True, text=True, check=False)

    def etcdctl(self, n, *arguments):
        return self.docker("exec", f"etcd-{n}", "etcdctl", "--endpoints=https://127.0.0.1:2379", *arguments)

    def await_health(self, *members):
        deadline = time.monotonic() + 120
        for n in members:
            while self.etcdctl(n, "endpoint", "health").returncode:
                self.assertLess(time.monotonic(), deadline, f"etcd-{n} is not healthy")
                time.sleep(0.2)

    def replace(self, *arguments, status):
        done = subprocess.run([self.work / "scripts/replace-etcd-member", *arguments], env=self.env, stdin=subprocess.DEVNULL,
                              capture_output=True, text=True, check=False, timeout=300)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stderr

    def refused(self, *arguments, alive):
        said = self.replace(*arguments, status=1)
        self.assertTrue(all((self.work / f"{n}.pid").exists() for n in alive), "a healthy member was stopped")
        self.assertEqual(self.etcdctl(alive[0], "put", "other", "value").returncode, 0)
        self.assertEqual(self.etcdctl(alive[0], "member", "list").stdout, self.members)
        return said

    def replaced(self, n):
        self.replace(str(n), status=0)
        self.await_health(1, 2, 3)
        self.assertEqual(self.etcdctl(n, "get", "--print-value-only", "key").stdout, "kept\n")
        members = self.etcdctl(n, "member", "list").stdout.splitlines()
        self.assertEqual((len(members), len(set(members) & set(self.members.splitlines()))), (3, 2))

    def test_a_wrong_number_beside_a_dead_member(self):
        self.docker("compose", "stop", "etcd-3")
        self.await_health(1, 2)
        for n in ["2", "1"]:
            self.assertIn("etcd-3 is not healthy", self.refused(n, alive=[1, 2]))
        self.replaced(3)

    def test_a_wrong_number_beside_a_hanging_member(self):
        subprocess.run(["kill", "-STOP", (self.work / "1.pid").read_text().strip()], check=True)
        self.await_health(2, 3)
        self.assertIn("etcd-1 is not healthy", self.refused("3", alive=[2, 3]))
        self.replaced(1)

    def test_a_second_argument(self):
        for extra in ["3", "--help"]:
            self.refused("2", extra, alive=[1, 2, 3])

    def test_a_running_member_whose_volume_stays_at_first(self):
        (self.work / "in-use").touch()
        self.assertIn("volume", self.replace("2", status=1))
        (self.work / "in-use").unlink()
        self.replaced(2)


if any(os.readlink(f"/proc/self/ns/{kind}") == os.readlink(f"/proc/{os.getppid()}/ns/{kind}") for kind in ["mnt", "net"]):
    sys.exit("run this with unshare --net --mount")
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with tempfile.NamedTemporaryFile("w") as hosts:
    hosts.writelines(f"127.0.0.1{n} etcd-{n}\n" for n in [1, 2, 3])
    hosts.flush()
    subprocess.run(["mount", "--bind", hosts.name, "/etc/hosts"], check=True)
    try:
        unittest.main(argv=[sys.argv[0], *sys.argv[2:]])
    finally:
        subprocess.run(["umount", "/etc/hosts"], check=True)
