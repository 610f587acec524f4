# shellcheck shell=bash
# End-user checks of deploy/gardenos-prod/test, with Supabase's official Python client and a page in a browser. Sourced.
# shellcheck disable=SC2154 # project, work, cache and stack are set by the test

# The application's schema. The publication may already have the table, or all tables.
application_sql="set client_min_messages = warning;
    create table if not exists public.notes(id bigserial primary key, author uuid default auth.uid(), text text not null, at timestamptz default now());
    alter table public.notes enable row level security;
    grant all on public.notes, public.notes_id_seq to anon, authenticated;
    drop policy if exists own on public.notes;
    create policy own on public.notes using (author = auth.uid()) with check (author = auth.uid());
    do \$\$ begin alter publication supabase_realtime add table public.notes; exception when duplicate_object or object_not_in_prerequisite_state then null; end \$\$"

official_client() {
    [ -e "$cache/supabase" ] || "$cache/bin/pip" --disable-pip-version-check --quiet install supabase==2.34.3
    touch "$cache/supabase"
}

# user_and_bucket ADDRESS: creates both through the API.
user_and_bucket() {
    curl -sS --fail-with-body -o "$work/answer" "$1/auth/v1/signup" -H "apikey: $(secret ANON_KEY)" -d '{"email": "gardener@example.org", "password": "of-the-gardener-0123456789"}' &&
        curl -sS --fail-with-body -o "$work/answer" "$1/storage/v1/bucket" -H "apikey: $(secret SERVICE_ROLE_KEY)" -d '{"id": "letters", "name": "letters"}'
}

# Without containers: the services' stand-ins, the gateway and its front on loopback, with the database that data_checks filled.
official_client_checks() {
    official_client
    in_new crm "$application_sql"
    with_setting POSTGRES_DB crm official_client_works || die "the official client does not work with the gateway"
    with_setting POSTGRES_DB crm with_services /usr/bin/python3 "$stack/tests/interrupted.py" "$stack" "$work/new" || die "a lost connection harms users"
    configure
}

# with_services COMMAND...: runs the command while the services run. GATEWAY and PUBLIC hold their URLs.
with_services() {
    configure || { cat "$work/configure.log" && return 1; }
    COMPOSE_PROFILES=etcd3,supabase "$stack/scripts/compose" config | /usr/bin/python3 -c 'import json, sys, yaml; json.dump(yaml.safe_load(sys.stdin), sys.stdout)' >"$work/config.json"
    export -f user_and_bucket secret
    export work stack
    SSL_CERT_FILE=$stack/certs/clients/ca.crt "$cache/bin/python" "$stack/tests/on_loopback.py" "$stack" "$work/new" "$@" <"$work/config.json"
}

official_client_works() {
    # shellcheck disable=SC2016 # for the inner shell
    with_services bash -ec 'user_and_bucket "$GATEWAY" && exec "$0" "$1/tests/official.py" "$PUBLIC" "$2" --seconds 4 --flawless' \
        "$cache/bin/python" "$stack" "$(secret SUPABASE_PUBLISHABLE_KEY)" >"$work/official" || { cat "$work/official" && return 1; }
    echo "    official client: $(cat "$work/official")"
}

# Links in mails lead to the public address, and from there to the application.
mail_checks() {
    local pair port=$((${GARDENOS_TEST_PORTS:-30000} + 200))
    cp -p "$stack/.env.production" "$work/settings.mail"
    for pair in POSTGRES_DB=crm PUBLIC_HOST=garden.example.net SMTP_HOST=127.0.0.1 "SMTP_PORT=$port" SMTP_ADMIN_EMAIL=garden@example.org SMTP_SENDER_NAME=GardenOS; do
        set_to "${pair%%=*}" "${pair#*=}"
    done
    mkdir -p "$work/here"
    # Commands for the gateway's container run locally.
    # shellcheck disable=SC2016 # for its shell
    printf '#!/bin/bash\nwhile [ "$1" != bash ]; do shift; done\nexec "$@"\n' >"$work/here/docker"
    chmod 755 "$work/here/docker"
    # shellcheck disable=SC2016 # for the inner shell
    with_services bash -ec 'PATH=$1/here:$PATH exec /usr/bin/python3 "$0/tests/mail.py" "$2" "$GATEWAY" "$3" https://garden.example.net http://localhost:3000 "$0/scripts/test-mail" somebody@example.org' \
        "$stack" "$work" "$port" "$(secret ANON_KEY)" || die "a new user cannot confirm the address by mail"
    cp -p "$work/settings.mail" "$stack/.env.production"
    configure
}

# ---- in containers -----------------------------------------------------------------------------------------

# Measures the outage during a change of leader, with the official client and a browser at the public address.
application() {
    supabase_up
    official_client
    install_missing chromium=/usr/bin/chromium libnss3-tools=/usr/bin/certutil
    people_use "a switchover" 10 switch_over
    # Stopping the container takes longer on an overloaded machine.
    people_use "docker stop of the leader" 20 stop_and_start
}

switch_over() { docker exec gardenos-postgres-1-prod gardenctl switchover gardenos --force >/dev/null; }

stop_and_start() {
    local name
    name=$(container "postgres-$(leader)")
    docker stop "$name" >/dev/null
    wait_for 30 "writes through 5000 resume" writable
    docker start "$name" >/dev/null
}

visitor() {
    local name=$1 tries=900
    shift
    rm -f "$work/client-$name.err"
    "$@" https://localhost:8443 "$(secret SUPABASE_PUBLISHABLE_KEY)" >"$work/client-$name.json" 2>"$work/client-$name.err" &
    # shellcheck disable=SC2004 # its keys are names
    clients[$name]=$!
    until grep -qs ready "$work/client-$name.err"; do
        tries=$((tries - 1))
        [ "$tries" -gt 0 ] || die "the client $name did not start: $(cat "$work/client-$name.err")"
        sleep 0.1
    done
}

# people_use WHAT LIMIT COMMAND...: all clients must recover. The targets are a pause of LIMIT seconds for a plain
# client, and little more for the services.
people_use() {
    local what=$1 limit=$2 name doing plain
    shift 2
    visitor official env "SSL_CERT_FILE=$stack/certs/clients/ca.crt" "$cache/bin/python" "$stack/tests/official.py"
    visitor browser /usr/bin/python3 "$stack/tests/browser.py" --authority "$stack/certs/clients/ca.crt"
    # A plain client of port 5000 under the same load shows how much of a pause the services add.
    start_writer
    sleep 5
    say "$what, with application clients"
    "$@"
    wait_for 120 "the cluster is healthy again" whole
    sleep 5
    finish_writer "$limit"
    plain=$(field writer longest_gap_s)
    for name in official browser; do
        finish "$name"
        [ "$(field "$name" failing)" = '[]' ] || die "the client $name did not recover: $(field "$name" failing)"
        for doing in "sign in" write upload; do
            report_pause "$doing ($name) stalled" "$(gap "$name" "$doing")" "$(awk '{print 1.5 * $1 + 2}' <<<"$plain")"
        done
        # The official client retries reads, and doubles its delay each time.
        report_pause "read ($name) stalled" "$(gap "$name" read)" "$(awk '{print 2 * $1 + 3}' <<<"$plain")"
        # Realtime misses changes until it reconnects, and its backoff grows up to threefold per attempt.
        report_pause "listen ($name) stalled" "$(gap "$name" listen)" "$(gap "$name" write | awk '{print 4 * $1 + 3}')"
        # No change may be missed outside that interval.
        (at_most "intervals with missed changes ($name)" "$(field "$name" times_unheard)" 1) ||
            { compose logs --no-color --timestamps --tail=200 realtime haproxy; exit 1; }
    done
}

# gap NAME DOING: the longest time without a success.
gap() { /usr/bin/python3 -c 'import json, sys; print(json.load(open(sys.argv[1]))[sys.argv[2]]["longest_gap_s"])' "$work/client-$1.json" "$2"; }
