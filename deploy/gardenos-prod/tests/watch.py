#!/usr/bin/python3
"""Checks scripts/watch and the agents' mail with the real gateway and front, a mail server and a heartbeat on loopback.

    unshare --net --mount watch.py STACK [TEST...]

STACK is a configured stack directory. Stand-ins replace Docker, with the output of doctor, and sleep.
"""

import contextlib
import email
import email.base64mime
import email.policy
import fcntl
import http.server
import json
import os
import pathlib
import shutil
import socketserver
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import unittest

import yaml
from loopback import haproxy, port

source = pathlib.Path(sys.argv[1]).resolve()
# An address that the nodes could reach.
MAIL_SERVER = "192.0.2.25"
SERVICES = ["haproxy", "auth", "rest", "realtime", "storage", "imgproxy", "meta", "studio", "gateway", "front"]
STAND_INS = {
    "docker": """#!/bin/bash
echo "$*" >>"$HOME/calls"
[ ! -e "$HOME/no-docker" ] || { echo "Cannot connect to the Docker daemon" >&2; exit 1; }
case $* in
    'ps -a '*) cat "$HOME/containers" ;;
    'volume inspect '*) echo "$HOME/files" ;;
    *'gardenctl doctor'*) cat "$HOME/doctor" && exit "$(<"$HOME/doctor-status")" ;;
    *'bash -s') exec bash -s ;;
    *) [[ $* == ps* || -e $HOME/doctor ]] ;;
esac
""",
    "sleep": '#!/bin/bash\n[ ! -e "$HOME/recovered" ] || mv "$HOME/recovered" "$HOME/containers"\n',
    "curl": '#!/bin/bash\necho "$*" >>"$HOME/arguments"\nexec /usr/bin/curl "$@"\n',
}
mails, beats, logins = [], [], []


class Smtp(socketserver.BaseRequestHandler):
    def handle(self):
        stream = self.request.makefile("rwb", 0)
        stream.write(b"220 ready\r\n")
        while line := stream.readline():
            if line.startswith(b"EHLO") and self.server.tls:
                stream.write(b"250-here\r\n250-STARTTLS\r\n250 AUTH PLAIN\r\n")
                continue
            if line.startswith(b"STARTTLS"):
                stream.write(b"220 continue\r\n")
                self.secure = self.server.tls.wrap_socket(self.request.dup(), server_side=True)
                stream = self.secure.makefile("rwb", 0)
                continue
            if line.startswith(b"AUTH"):
                stream.write(b"334 \r\n")
                logins.append(email.base64mime.decode(stream.readline()))
                stream.write(b"235 welcome\r\n")
                continue
            if line.startswith(b"DATA"):
                stream.write(b"354 continue\r\n")
                text = b"".join(row.removeprefix(b".") for row in iter(stream.readline, b".\r\n"))
                mails.append(email.message_from_bytes(text, policy=email.policy.default))
            stream.write(b"250 ok\r\n")

    def finish(self):
        if hasattr(self, "secure"):
            self.secure.close()


class Heartbeat(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        beats.append(self.path)
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


class Watch(unittest.TestCase):
    def setUp(self):
        self.home = pathlib.Path(tempfile.mkdtemp(dir="/var/lib"))
        self.stack = self.home / "stack"
        subprocess.run(["cp", "-a", source, self.stack], check=True)
        for name in ["bin", "files"]:
            (self.home / name).mkdir()
        for name, text in STAND_INS.items():
            (self.home / "bin" / name).write_text(text)
            (self.home / "bin" / name).chmod(0o755)
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=10m,nr_inodes=100", "tmpfs", self.home / "files"], check=True)
        self.env = {"PATH": f"{self.home}/bin:{os.environ['PATH']}", "HOME": str(self.home)}
        smtp.tls = None
        self.containers()
        self.doctor()
        self.change(COMPOSE_PROFILES="etcd3,supabase,tls", GATEWAY_PORT=port("8000"), PUBLIC_HTTPS_PORT=port("front 8443"),
                    SMTP_HOST=MAIL_SERVER, SMTP_PORT=2525, SMTP_ADMIN_EMAIL="garden@example.org", ALERT_EMAIL="owner@example.org",
                    HEARTBEAT_URL="http://127.0.0.1:8080/beat")
        self.script("configure")
        self.proxies = contextlib.ExitStack()
        self.addCleanup(self.proxies.close)

    def start(self, **services):
        """Starts the gateway and the front again."""
        self.proxies.close()
        self.proxies.enter_context(haproxy(self.stack / "runtime/gateway", services=services))
        self.front = self.proxies.enter_context(contextlib.ExitStack())
        self.front.enter_context(haproxy(self.stack / "runtime/front", "front ", {"gateway": f"127.0.0.1:{port('8000')}"}))

    def change(self, **settings):
        for key, value in settings.items():
            subprocess.run(["bash", "-c", 'source "$0/scripts/lib.sh" && set_setting "$1" "$2"', self.stack, key, str(value)], check=True)

    def script(self, name, *arguments, status=0):
        done = subprocess.run([self.stack / "scripts" / name, *arguments], env=self.env, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def containers(self, file="containers", **changed):
        statuses = dict.fromkeys(SERVICES, "Up 2 hours (healthy)") | changed
        (self.home / file).write_text("".join(f"{name} {status}\n" for name, status in statuses.items() if status))

    def doctor(self, *rows, status=0, notifications="OK"):
        rows = [("OK", "leader", "postgres-1 leads"), *rows, *([(notifications, "notifications", "about the receivers")] if notifications else [])]
        (self.home / "doctor").write_text(json.dumps([dict(zip(["result", "check", "finding"], row, strict=True)) for row in rows]))
        (self.home / "doctor-status").write_text(str(status))

    def expect(self, *, beat, mail=None):
        """Runs the frequent check. It sends one mail with this text, or none."""
        mails.clear()
        beats.clear()
        said = self.script("watch", "--quick", status=0 if beat else 1)
        self.assertEqual((len(beats), len(mails)), (beat, mail is not None), said)
        if mail:
            self.assertIn(mail, mails[0].get_content())
        return said

    def notify(self):
        return yaml.safe_load((self.stack / "runtime/postgres-2/60-alerts.yml").read_text())["garden"]["notify"]

    def agent_sends(self, subject, text, **variables):
        mails.clear()
        command = self.notify()["command"].replace("/etc/gardenos/agent", f"{self.stack}/runtime/postgres-2")
        return subprocess.run(["/bin/sh", "-c", command], input=text.encode(), env={"SUBJECT": subject, **variables}, cwd=self.home,
                              capture_output=True, check=False)

    def test_a_stopped_container_is_mailed_once_a_day_and_stops_the_heartbeat(self):
        self.start()
        self.expect(beat=True)
        self.containers(haproxy="Exited (0) 5 minutes ago", auth="Up 9 minutes (unhealthy)", meta=None, own="Restarting (1) 2 seconds ago",
                        job="Exited (143) 2 days ago")
        self.expect(beat=False, mail="haproxy does not work: Exited (0)")
        self.assertEqual(mails[0]["Subject"], "GardenOS on gardenos.example.org: auth does not work: Up 9 minutes (unhealthy) (and 3 more)")
        self.expect(beat=False)
        os.utime(self.stack / "runtime/problems/quick/container-meta.mailed", (0, time.time() - 90000))
        self.expect(beat=False, mail="meta does not work: it has no container")
        self.containers()
        self.expect(beat=True)

    def test_a_short_restart_is_no_problem(self):
        self.start()
        self.containers(auth="Up 3 seconds (health: starting)")
        self.containers("recovered")
        self.expect(beat=True)

    def test_a_problem_that_begins_during_the_wait_gets_its_own(self):
        self.start()
        self.containers(auth="Up 3 seconds (health: starting)")
        self.containers("recovered", rest="Up 3 seconds (health: starting)")
        self.expect(beat=False)

    def test_a_deployment_postpones_the_mail_for_an_hour(self):
        self.start()
        for path in [pathlib.Path("/var/lib/gardenos/session.lock"), self.stack / "runtime/procedure.lock"]:
            path.parent.mkdir(exist_ok=True)
            with path.open("w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                self.containers(rest=None)
                self.expect(beat=False)
                os.utime(self.stack / "runtime/problems/postponed", (0, time.time() - 3700))
                self.expect(beat=False, mail="rest does not work")
            self.containers()
            self.expect(beat=True)

    def test_the_gateway_the_front_and_the_services_are_requested(self):
        self.expect(beat=False, mail="the gateway does not respond")
        self.start(storage="127.0.0.1:1")
        self.expect(beat=False, mail="storage does not respond through the gateway")
        self.change(SMOKE_SKIP="rest, storage")
        self.expect(beat=True)
        self.front.close()
        self.expect(beat=False, mail=f"port {port('front 8443')} does not reach the gateway")

    def test_the_public_address_is_watched_once_it_has_worked(self):
        self.start()
        self.change(SUPABASE_PUBLIC_URL="http://127.0.0.1:1")
        self.assertIn("is not watched", self.expect(beat=True))
        self.change(SUPABASE_PUBLIC_URL=f"https://localhost:{port('front 8443')}")
        self.assertNotIn("is not watched", self.expect(beat=True))
        shutil.copy(self.stack / "certs/etcd-1/server.crt", self.stack / "certs/clients/ca.crt")
        self.expect(beat=False, mail="SSL certificate problem")

    def test_the_uploaded_files_need_space_and_a_backup(self):
        self.start()
        (self.home / "files/large").write_bytes(bytes(10 * 2**20))
        self.expect(beat=False, mail="has only 0 MB free")
        (self.home / "files/large").unlink()
        self.expect(beat=True)
        for number in range(97):
            (self.home / f"files/{number}").touch()
        self.expect(beat=False, mail="of its inodes")
        subprocess.run(["umount", self.home / "files"], check=True)
        (self.home / "files").rmdir()
        self.expect(beat=False, mail="the free space for uploaded files is unknown")
        (self.stack / "runtime/files-saved").write_text(f"{int(time.time()) - 27 * 3600}\n")
        self.expect(beat=False, mail="no backup of the last 26 hours")

    def test_findings_stop_the_heartbeat_and_are_left_to_the_agents(self):
        self.start()
        for row, status in [(("FAIL", "client path", "refused"), 1), (("WARN", "leader", "paused"), 0), (("WARN", "backups", "failed"), 0),
                            (("WARN", "etcd", "etcd-3 is lost"), 0), (("WARN", "machines", "only 9 GB left"), 0),
                            (("SKIP", "logins", "no response"), 1)]:
            self.doctor(row, status=status)
            self.assertIn(row[2], self.expect(beat=False))
        self.doctor(("WARN", "certificates", "expires in 20 days"), ("SKIP", "sites", "does not apply"))
        self.expect(beat=True)

    def test_findings_are_mailed_if_the_agents_cannot(self):
        self.start()
        lost = ("WARN", "standbys", "postgres-3 is missing")
        for name, rows, notifications in [("failed", [], "WARN"), ("of 0.6.0", [], None), ("stalled", [("WARN", "diagnosis", "old")], "OK")]:
            with self.subTest(name):
                self.doctor(lost, *rows, status=1, notifications=notifications)
                self.expect(beat=False, mail=lost[2])
                self.doctor()
                self.expect(beat=True)
        self.change(ALERT_EMAIL="successor@example.org")
        self.doctor(lost, status=1)
        self.expect(beat=False, mail=lost[2])
        self.assertEqual(mails[0]["To"], "successor@example.org")

    def test_a_mail_server_that_only_the_host_reaches_gets_the_findings(self):
        self.start()
        self.change(SMTP_HOST="127.0.0.1")
        self.script("configure")
        self.doctor(("WARN", "certificates", "expires in 20 days"))
        self.expect(beat=True, mail="expires in 20 days")
        self.doctor(("WARN", "certificates", "expires in 19 days"))
        self.expect(beat=True)
        self.doctor(("FAIL", "certificates", "expires in 2 days"), status=1)
        self.expect(beat=False, mail="expires in 2 days")

    def test_the_host_reports_that_no_node_or_no_docker_runs(self):
        self.start()
        (self.home / "doctor").unlink()
        self.expect(beat=False, mail="no node can check the cluster")
        (self.home / "no-docker").touch()
        self.expect(beat=False, mail="Docker does not respond")

    def test_the_problems_of_the_last_release_are_closed(self):
        self.start()
        (self.stack / "runtime/problems").mkdir(exist_ok=True)
        for name in ["nodes", "etcd-2", "archive", "agents", "overdue"]:
            (self.stack / f"runtime/problems/{name}.problem").write_text("old\ntext\n")
        self.expect(beat=True)

    def test_only_the_hourly_run_purges_and_its_failure_stays_open(self):
        self.start()
        (self.stack / "scripts/purge-files").write_text("#!/bin/sh\necho cannot purge; exit 1\n")
        self.expect(beat=True)
        self.script("watch", status=1)
        self.assertIn("cannot purge", mails[0].get_content())
        self.expect(beat=False)

    def test_the_agents_get_the_receivers_that_they_can_use(self):
        hook = "https://example.org/hook?a=1&b=#2"
        for settings, expected in [({}, (True, "", True)), ({"SMTP_HOST": "localhost"}, (False, "", False)), ({"SMTP_HOST": "mailpit"}, (False, "", False)),
                                   ({"ALERT_EMAIL": ""}, (False, "", False)), ({"HEARTBEAT_URL": ""}, (False, "", True)),
                                   ({"ALERT_WEBHOOK": hook}, (False, hook, True))]:
            self.change(**settings)
            self.script("configure")
            notify = self.notify()
            self.assertEqual((bool(notify["command"]), notify["webhook"], notify["check"], notify["heartbeat"]), (*expected, ""), settings)
        self.assertIn("notify-test", self.script("watch", "--test") + (self.home / "calls").read_text())
        self.change(ALERT_WEBHOOK="https://example.org/another")
        self.assertIn("run scripts/configure", self.script("watch", "--test", status=1))

    def test_on_kubernetes_the_agents_send_the_heartbeat_and_all_mail(self):
        self.change(SMTP_HOST="relay", HEARTBEAT_URL="example.org/beat")
        text = subprocess.check_output(["bash", "-euc", 'source "$0/lib.sh"; source "$0/alerts.sh"; alerts_yml --kubernetes', self.stack / "scripts"])
        notify = yaml.safe_load(text)["garden"]["notify"]
        self.assertEqual((bool(notify["command"]), notify["heartbeat"], notify["check"]), (True, "http://example.org/beat", True))

    def test_texts_stay_text_in_the_agents_mail(self):
        self.change(SMTP_SENDER_NAME="Gärten, <Ltd>")
        self.script("configure")
        text = "first\n.\nRCPT TO:<other@example.org>\n$(touch run) größer\n"
        for subject in ["$(touch run) `touch run` %s 'a' \"b\"", "größer " * 20 + "🌱" * 30, "long " * 300 + "end", "=?UTF-8?B?YQ==?=", "a\r\nBcc: other@example.org"]:
            self.assertEqual(self.agent_sends(subject, text).returncode, 0)
            self.assertEqual(mails[0]["Subject"], "GardenOS on gardenos.example.org: " + subject.replace("\r\n", "  "))
            self.assertTrue(all(value.isascii() for _, value in mails[0].raw_items()))
            self.assertEqual(mails[0].get_content().splitlines(), text.splitlines())
            self.assertEqual([(one.display_name, one.addr_spec) for one in mails[0]["From"].addresses], [("Gärten, <Ltd>", "garden@example.org")])
        self.assertFalse((self.home / "run").exists())

    def test_the_password_is_sent_only_with_tls_and_is_in_no_argument(self):
        self.change(SMTP_USER="garden", SMTP_PASS="only for; this&test")
        self.script("configure")
        refused = self.agent_sends("a", "b")
        self.assertEqual((refused.returncode != 0, mails), (True, []))
        key, certificate = self.home / "mail.key", self.home / "mail.crt"
        subprocess.run(["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", key, "-out", certificate, "-subj", "/CN=mail",
                        "-addext", f"subjectAltName=IP:{MAIL_SERVER}"], capture_output=True, check=True)
        smtp.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        smtp.tls.load_cert_chain(certificate, key)
        self.env["CURL_CA_BUNDLE"] = str(certificate)
        self.assertEqual(self.agent_sends("a", "b", **self.env).returncode, 0)
        self.script("test-mail", "owner@example.org")
        self.assertEqual(logins, [b"\0garden\0only for; this&test"] * 2)
        self.assertNotIn("this&test", (self.home / "arguments").read_text() + (self.home / "calls").read_text())


if os.readlink("/proc/self/ns/mnt") == os.readlink(f"/proc/{os.getppid()}/ns/mnt"):
    sys.exit("run this with unshare --net --mount")
# scripts/watch looks for the deployment's lock there.
subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/var/lib"], check=True)
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
subprocess.run(["ip", "address", "add", MAIL_SERVER, "dev", "lo"], check=True)
smtp = socketserver.ThreadingTCPServer(("", 2525), Smtp)
for server in [smtp, http.server.HTTPServer(("127.0.0.1", 8080), Heartbeat)]:
    threading.Thread(target=server.serve_forever, daemon=True).start()
unittest.main(argv=[sys.argv[0], *sys.argv[2:]], warnings="ignore")
