"""Stands in for Auth: sign-up, log-in with a password, mails, tokens."""

import crypt
import email.message
import hmac
import secrets
import smtplib
import ssl
import sys
import time
import urllib.parse
import uuid

from common import Answer, Database, Service, address, claims, env, need, token


def file_settings(path):
    with open(path) as file:
        pairs = (line.rstrip("\n").split("=", 1) for line in file if "=" in line)
        return {key: value[1:-1] if value[:1] == value[-1:] and value[:1] in "'\"" and len(value) > 1 else value for key, value in pairs}


class Auth(Service):
    port = 9999
    columns = "id, email, encrypted_password, email_confirmed_at, created_at"

    def __init__(self):
        # `auth --config FILE`, as the compose file starts it.
        if sys.argv[1:2] != ["--config"]:
            sys.exit("auth was not given --config FILE")
        # The file overrides the environment.
        env.update(file_settings(sys.argv[2]))
        self.secret = need("GOTRUE_JWT_SECRET")
        self.site = address("GOTRUE_SITE_URL")
        # Links in mails lead through the gateway.
        self.public = address("API_EXTERNAL_URL")
        if not self.public.endswith("/auth/v1"):
            sys.exit("API_EXTERNAL_URL does not lead to Auth")
        self.confirmed = env["GOTRUE_MAILER_AUTOCONFIRM"] == "true"
        # Auth uses an idle connection without a check, and waits for a new one for as long as it takes.
        self.database = Database(need("GOTRUE_DB_DATABASE_URL"), again=False, idle_max=int(env.get("GOTRUE_DB_MAX_IDLE_POOL_SIZE", "0")),
                                 idle_s=int(env.get("GOTRUE_DB_CONN_MAX_IDLE_TIME", "300s").removesuffix("s")), connect_timeout=0)

    def refuses(self):
        if env.get("GOTRUE_RATE_LIMIT_HEADER") != "X-Real-IP":
            yield "no limits per address: GOTRUE_RATE_LIMIT_HEADER does not name the gateway's header"
        if not self.confirmed and not env["GOTRUE_SMTP_HOST"]:
            yield "new users cannot log in: confirmation is required, but no mail is sent"
        if env["GOTRUE_SMTP_HOST"] and not env["GOTRUE_SMTP_ADMIN_EMAIL"]:
            yield "no mail can be sent: the sender is empty"

    def start(self):
        # Like a migration, keep the tables of an older version.
        self.database.run("create table if not exists auth.users(id uuid primary key default gen_random_uuid())")
        self.database.run("alter table auth.users add column if not exists email text, add column if not exists encrypted_password text, "
                          "add column if not exists email_confirmed_at timestamptz, add column if not exists created_at timestamptz default now(), "
                          "add column if not exists confirmation_token text, add column if not exists raw_user_meta_data jsonb")
        self.database.run("create table if not exists auth.refresh_tokens(id bigserial primary key, token text unique, user_id text)")

    def answer(self, request):
        ways = {("POST", "/signup"): self.sign_up, ("POST", "/token"): self.log_in, ("GET", "/user"): self.user,
                ("GET", "/verify"): self.verify, ("GET", "/admin/users"): self.users, ("POST", "/logout"): lambda _: Answer(204),
                ("POST", "/admin/users"): self.users}
        if request.method == "DELETE" and request.path.startswith("/admin/users/"):
            return self.users(request)
        way = ways.get((request.method, request.path))
        return way(request) if way else super().answer(request)

    def sign_up(self, request, by_admin=False):
        wanted = request.json()
        if env["GOTRUE_DISABLE_SIGNUP"] == "true" and not by_admin:
            return refused(422, "signup_disabled", "Signups not allowed for this instance")
        confirmed = wanted.get("email_confirm", False) if by_admin else self.confirmed
        if self.found("email = %s", wanted["email"]):
            return refused(422, "user_already_exists", "User already registered")
        password = crypt.crypt(wanted["password"], crypt.mksalt(crypt.METHOD_BLOWFISH, rounds=16))
        proof = secrets.token_hex(28)
        [row] = self.database.run(f"insert into auth.users(id, email, encrypted_password, email_confirmed_at, confirmation_token, created_at, "
                                  f"raw_user_meta_data) values (%s, %s, %s, case when %s then now() end, %s, now(), '{{}}') returning {self.columns}",
                                  str(uuid.uuid4()), wanted["email"], password, confirmed, proof)
        if by_admin:
            return Answer(200, shown(row))
        if confirmed:
            return self.session(row)
        try:
            self.mail(wanted["email"], proof, request.one("redirect_to") or self.site)
        except (OSError, smtplib.SMTPException) as error:
            self.database.run("delete from auth.users where email = %s", wanted["email"])
            print(f"mail: {error}", file=sys.stderr, flush=True)
            return refused(500, "unexpected_failure", "Error sending confirmation email")
        return Answer(200, shown(row))

    def mail(self, to, proof, redirect):
        """Like Auth's mail library: uses TLS if offered, and sends a password only over TLS."""
        if not env["GOTRUE_SMTP_HOST"]:
            return
        query = urllib.parse.urlencode({"token": proof, "type": "signup", "redirect_to": redirect})
        link = urllib.parse.urljoin(self.public, env["GOTRUE_MAILER_URLPATHS_CONFIRMATION"]) + "?" + query
        mail = email.message.EmailMessage()
        mail["From"] = f"{env['GOTRUE_SMTP_SENDER_NAME']} <{env['GOTRUE_SMTP_ADMIN_EMAIL']}>"
        mail["To"], mail["Subject"] = to, "Confirm your email address"
        mail.set_content(f'<a href="{link}">Confirm email address</a>', subtype="html", cte="7bit")
        place = env["GOTRUE_SMTP_HOST"], int(env["GOTRUE_SMTP_PORT"])
        trusted = ssl.create_default_context()
        with smtplib.SMTP_SSL(*place, timeout=10, context=trusted) if place[1] == 465 else smtplib.SMTP(*place, timeout=10) as server:
            server.ehlo()
            if place[1] != 465 and server.has_extn("starttls"):
                server.starttls(context=trusted)
                server.ehlo()
            if env["GOTRUE_SMTP_USER"]:
                if not isinstance(server.sock, ssl.SSLSocket) and place[0] not in ("localhost", "127.0.0.1", "::1"):
                    raise OSError("unencrypted connection")
                server.login(env["GOTRUE_SMTP_USER"], env["GOTRUE_SMTP_PASS"])
            server.send_message(mail)

    def verify(self, request):
        """Handles the link in the mail: redirects to the application with a session."""
        wanted = request.one("redirect_to") or self.site
        allowed = [self.site, *env["GOTRUE_URI_ALLOW_LIST"].split(",")]
        goal = wanted if any(wanted.startswith(place.split("*")[0].rstrip("/")) for place in allowed if place) else self.site
        rows = self.database.run(f"update auth.users set email_confirmed_at = now(), confirmation_token = null where confirmation_token = %s "
                                 f"returning {self.columns}", request.one("token", ""))
        if not rows:
            return Answer(303, None, {"Location": f"{goal}#error=access_denied&error_code=otp_expired"})
        session = self.session(rows[0]).body
        return Answer(303, None, {"Location": f"{goal}#access_token={session['access_token']}&refresh_token={session['refresh_token']}&type=signup"})

    def log_in(self, request):
        wanted = request.json()
        if request.one("grant_type") == "refresh_token":
            found = self.found("id = (select user_id::uuid from auth.refresh_tokens where token = %s)", wanted["refresh_token"])
            return self.session(found[0]) if found else refused(400, "refresh_token_not_found", "Invalid Refresh Token: Refresh Token Not Found")
        found = self.found("email = %s", wanted["email"])
        if not found or not hmac.compare_digest(crypt.crypt(wanted["password"], found[0][2]) or "", found[0][2]):
            return refused(400, "invalid_credentials", "Invalid login credentials")
        if not found[0][3]:
            return refused(400, "email_not_confirmed", "Email not confirmed")
        return self.session(found[0])

    def user(self, request):
        who = claims(request.token(), self.secret)
        # Auth reads the session, the identities and the factors in separate queries.
        for _ in range(4):
            self.database.run("select 1")
        found = who and "sub" in who and self.found("id = %s", who["sub"])
        return Answer(200, shown(found[0])) if found else refused(403, "bad_jwt", "invalid JWT: unable to parse or verify signature")

    def users(self, request):
        who = claims(request.token(), self.secret)
        if not who or who["role"] != env["GOTRUE_JWT_ADMIN_ROLES"]:
            return refused(401, "not_admin", "User not allowed")
        if request.method == "POST":
            return self.sign_up(request, by_admin=True)
        if request.method == "DELETE":
            self.database.run("delete from auth.users where id = %s", request.path.rpartition("/")[2])
            return Answer(200, {})
        return Answer(200, {"users": [shown(row) for row in self.database.run(f"select {self.columns} from auth.users limit 50")]})

    def failed(self, error):
        print(f"database: {error}", file=sys.stderr, flush=True)
        return refused(500, "unexpected_failure", "Database error querying schema")

    def found(self, condition, value):
        return self.database.run(f"select {self.columns} from auth.users where {condition}", value)

    def session(self, row):
        now, life = int(time.time()), int(env["GOTRUE_JWT_EXP"])
        content = {"iss": self.public, "sub": row[0], "aud": env["GOTRUE_JWT_AUD"], "iat": now, "exp": now + life, "email": row[1],
                   "role": env["GOTRUE_JWT_DEFAULT_GROUP_NAME"], "session_id": str(uuid.uuid4())}
        again = secrets.token_urlsafe(12)
        self.database.run("insert into auth.refresh_tokens(token, user_id) values (%s, %s)", again, row[0])
        return Answer(200, {"access_token": token(content, self.secret), "token_type": "bearer", "expires_in": life, "expires_at": now + life,
                            "refresh_token": again, "user": shown(row)})


def shown(row):
    return {"id": row[0], "aud": "authenticated", "role": "authenticated", "email": row[1], "email_confirmed_at": row[3], "created_at": row[4],
            "app_metadata": {"provider": "email"}, "user_metadata": {}, "identities": []}


def refused(status, code, message):
    return Answer(status, {"code": status, "error_code": code, "msg": message})
