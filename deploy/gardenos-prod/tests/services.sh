# shellcheck shell=bash
# Steps of deploy/gardenos-prod/test with the stand-ins for Supabase's services (supabase/): start order, environment,
# health checks, requests through the gateway, and key rotation. Sourced.
# shellcheck disable=SC2154 # project, work and stack are set by the test

services=(auth rest realtime imgproxy meta storage studio gateway front)

# Starts the complete stack with one command.
supabase_up() {
    local pair
    [ -z "$(docker ps -q --filter name=gardenos-front-prod)" ] || return 0
    stand_ins | sed 's/^/    /'
    for pair in COMPOSE_PROFILES=etcd3,supabase,tls PUBLIC_HOST=localhost BIND_PUBLIC=127.0.0.1 PUBLIC_HTTP_PORT=8080 PUBLIC_HTTPS_PORT=8443; do set_to "${pair%%=*}" "${pair#*=}"; done
    "$stack/scripts/prepare" >"$work/prepare.log"
    compose down >>"$work/down.log" 2>&1
    compose up -d >>"$work/up.log" 2>&1 || { tail -n 20 "$work/up.log" && die "compose up fails"; }
    wait_for 120 "every service of Supabase's is healthy" services_healthy
    wait_for 60 "the cluster is healthy" whole
    sql 5000 "$application_sql"
    user_and_bucket http://localhost:8000
}

supabase() {
    local service
    supabase_up
    # Compose must also work without scripts/compose, and through a link such as /opt/gardenos-prod.
    ln -sfn "$stack" "$work/link"
    # shellcheck disable=SC2016 # for the inner shell
    replaces_nothing bash -c 'cd "$0" && "${GARDENOS_COMPOSE:-docker-compose}" up -d' "$work/link"
    (cd "$stack" && "${GARDENOS_COMPOSE:-docker-compose}" ps) | grep -c '(healthy)' | sed 's/$/ healthy containers in docker-compose ps/; s/^/    /'
    (cd "$stack" && "${GARDENOS_COMPOSE:-docker-compose}" logs rest) | grep -q 'stands in for rest' || die "docker-compose logs shows nothing"
    for service in "${services[@]}"; do
        [ "$(docker inspect -f '{{.RestartCount}}' "$(service_container "$service")")" = 0 ] ||
            die "$service was started before port 5000 took writes"
    done
    echo "    no service was restarted"
    through_gateway "$(secret ANON_KEY)" "$(secret SERVICE_ROLE_KEY)"
    sign_up
    uploaded_files
    backup_beside_uploads
    docker exec gardenos-postgres-1-prod gardenctl switchover gardenos --force >/dev/null
    wait_for 30 "the gateway's answers are the same after a switchover" through_gateway "$(secret ANON_KEY)" "$(secret SERVICE_ROLE_KEY)"
    wait_for 60 "the cluster is healthy" whole
}

# Breaks each service, mostly in a way that its health check does not notice.
smoke() {
    local service
    supabase_up
    "$stack/scripts/smoke"
    smoke_names auth in_database 'alter table auth.refresh_tokens rename to other' 'alter table auth.other rename to refresh_tokens'
    smoke_names rest in_database 'revoke authenticated from authenticator' 'grant authenticated to authenticator'
    smoke_names realtime plugins_are pgoutput default
    smoke_names storage in_database 'alter table storage.objects add constraint broken check (false) not valid' 'alter table storage.objects drop constraint broken'
    for service in imgproxy meta studio gateway; do smoke_names "$service" in_docker "stop $service" "start $service"; done
    sql 5000 "create function welcome() returns trigger language plpgsql as 'begin raise exception ''fired''; end';
        create trigger welcome after insert on auth.users for each row execute function welcome()"
    "$stack/scripts/smoke" | grep 'would fire your triggers (welcome)' || die "the smoke test fires the application's triggers"
    own_triggers
    [ -z "$(sql 5000 "select email from auth.users where email ~ 'smoke' union select id from storage.buckets where id ~ 'smoke'
        union select tablename from pg_tables where tablename ~ 'smoke'")" ] || die "the smoke test leaves data behind"
}

welcome_does() { sql 5000 "create or replace function welcome() returns trigger language plpgsql security definer as 'begin $1; return new; end'"; }

# Usual triggers of applications, as a rehearsal meets them.
own_triggers() {
    "$stack/scripts/smoke" --fire-triggers | grep 'need more than an address (P0001: fired)' || die "the application's own rule fails the smoke test"
    welcome_does 'perform net.http_post()'
    smoke_names_only auth --fire-triggers --wait 5 || die "a trigger that cannot work is not reported"
    grep 'schema "net" does not exist' "$work/smoke.log"
    sql 5000 'create table profiles(id uuid references auth.users, email text unique)'
    welcome_does 'insert into public.profiles values (new.id, new.email)'
    for _ in 1 2; do "$stack/scripts/smoke" --fire-triggers | grep 'who signs in' || die "a profile that refers to its user fails the smoke test"; done
    sql 5000 'drop trigger welcome on auth.users; drop table profiles'
    welcome_does "raise exception ''fired''"
    sql 5000 'create trigger welcome after insert on storage.objects for each row execute function welcome()'
    "$stack/scripts/smoke" | grep 'a file would fire your triggers: welcome' || die "the smoke test's file fires the application's triggers"
    "$stack/scripts/smoke" --fire-triggers | grep "reject the test's file: P0001: fired" || die "the application's rule for files fails the smoke test"
    sql 5000 'drop trigger welcome on storage.objects'
    quietly "$stack/scripts/smoke"
}

in_database() { sql 5000 "$1"; }
in_docker() { docker "${1% *}" "$(service_container "${1#* }")" >/dev/null; }

plugins_are() {
    sql 5000 "alter system set output_plugin_libraries = $1"
    sql 5000 'select pg_reload_conf()' >/dev/null
    in_docker 'restart realtime'
}

# smoke_names SERVICE COMMAND BREAK REPAIR: the smoke test must fail for this service, and for no other.
smoke_names() {
    "$2" "$3"
    # The short wait only saves time. On a busy machine, an intact service can need the default wait.
    smoke_names_only "$1" --wait 10 || smoke_names_only "$1" || die "the smoke test does not name only $1"
    grep FAILED "$work/smoke.log"
    "$2" "$4"
    "$stack/scripts/smoke" >"$work/smoke.log" 2>&1 || { cat "$work/smoke.log" && die "the smoke test fails after $1 was repaired"; }
}

# smoke_names_only SERVICE [OPTION...]: whether the smoke test reports only this service. Exits if it reports none.
smoke_names_only() {
    ! "$stack/scripts/smoke" "${@:2}" >"$work/smoke.log" 2>&1 || die "the smoke test passes although $1 is broken"
    grep -q "^error: the smoke test failed for $1;" "$work/smoke.log" || { cat "$work/smoke.log" && return 1; }
}

# Sign-up and log-in as an application does; no server for mail is set.
sign_up() {
    local body='{"email": "somebody@example.org", "password": "of-somebody-0123456789"}'
    answers 200 /auth/v1/signup -H "apikey: $(secret ANON_KEY)" -d "$body" || die "sign-up failed"
    answers 200 '/auth/v1/token?grant_type=password' -H "apikey: $(secret SUPABASE_PUBLISHABLE_KEY)" -d "$body" || die "a new user cannot log in"
    echo "    a new user can log in"
}

# in_storage COMMAND...: runs Python in Storage's directory.
in_storage() { docker exec gardenos-storage-prod /usr/bin/python3 -c "import os; os.chdir('/var/lib/storage'); $1"; }

# Uploaded files are restored with their content type, which is an extended attribute.
uploaded_files() {
    in_storage "os.makedirs('gardenos/gardenos/pictures', exist_ok=True); open('gardenos/gardenos/pictures/one', 'w').write('1'); os.setxattr('gardenos/gardenos/pictures/one', 'user.supabase.content-type', b'image/png')"
    "$stack/scripts/backup-files" full
    sleep 1
    in_storage "open('gardenos/gardenos/pictures/two', 'w').write('2')"
    "$stack/scripts/backup-files" diff
    "$stack/scripts/backup-files" check
    in_storage "open('gardenos/gardenos/pictures/three', 'w').write('3'); os.remove('gardenos/gardenos/pictures/one'); os.remove('gardenos/gardenos/pictures/two')"
    "$stack/scripts/backup-files" restore
    in_storage "assert sorted(os.listdir('gardenos/gardenos/pictures')) == ['one', 'three', 'two']; assert os.getxattr('gardenos/gardenos/pictures/one', 'user.supabase.content-type') == b'image/png'" ||
        die "the restored files differ from the uploaded files"
}

service_container() { if [ "$1" = realtime ]; then echo realtime-dev.gardenos-realtime-prod; else container "$1"; fi; }

services_healthy() {
    local service
    for service in "${services[@]}"; do
        [ "$(docker inspect -f '{{.State.Health.Status}}' "$(service_container "$service")")" = healthy ] || return
    done
}

# answers STATUS PATH [CURL OPTIONS]: whether the gateway returns this status.
answers() {
    local wanted=$1 path=$2 status
    shift 2
    status=$(curl -sS -o "$work/answer" -w '%{http_code}' --max-time 10 "$@" "http://localhost:8000$path")
    [ "$status" = "$wanted" ] || { echo "    the gateway answers $status for $path, not $wanted" >&2 && return 1; }
}

# through_gateway ANON SERVICE: checks the access rules for both keys.
through_gateway() {
    local anon="apikey: $1" service="apikey: $2" path
    for path in /auth/v1/health /rest/v1/notes /realtime/v1/api/ping; do
        answers 401 "$path" || return
        answers 401 "$path" -H "apikey: ${1%????}AAAA" || return
        answers 200 "$path" -H "$anon" || return
    done
    answers 200 /storage/v1/status || return
    answers 403 /realtime/v1/api/tenants/realtime-dev -X DELETE -H "$anon" || return
    answers 200 /rest/v1/ -H "$service" && grep -q '"role": "service_role"' "$work/answer" || return
    answers 401 /auth/v1/admin/users -H "$anon" -H "Authorization: Bearer $1" || return
    answers 200 /auth/v1/admin/users -H "$service" -H "Authorization: Bearer $2" || return
    answers 200 /storage/v1/bucket -H "Authorization: Bearer $1" || return
    answers 403 /pg/health -H "$anon" && answers 200 /pg/health -H "$service" || return
    answers 401 /api/platform/profile || return
    answers 200 /api/platform/profile -u "$(secret DASHBOARD_USERNAME):$(secret DASHBOARD_PASSWORD)" || return
}

# Rotates the JWT secret and the two API keys that are signed with it.
rotate_keys() {
    local before=$work/settings.before old_anon old_service old_jwt service
    cp "$stack/.env.production" "$before"
    old_anon=$(secret ANON_KEY) old_service=$(secret SERVICE_ROLE_KEY) old_jwt=$(secret JWT_SECRET)
    # A setting that is refused leaves the secrets alone. Swapped keys are no obstacle, since they are replaced.
    sed -i 's/^SMTP_PASS=.*/SMTP_PASS=a$/' "$stack/.env.production"
    ! "$stack/scripts/rotate-secrets" --keys >"$work/rotate.log" 2>&1 || die "a rotation with a bad setting"
    [ "$(secret JWT_SECRET)" = "$old_jwt" ] || die "a refused rotation has changed a secret"
    sed -i "s/^ANON_KEY=.*/ANON_KEY=$old_service/" "$before"
    cp "$before" "$stack/.env.production"
    start_writer
    "$stack/scripts/rotate-secrets" --keys >"$work/rotate.log" 2>&1 || { cat "$work/rotate.log" && die "the rotation fails"; }
    sleep 1
    finish_writer 5
    none_lost
    rotated_settings "$before"
    wait_for 120 "every service of Supabase's is healthy" services_healthy
    wait_for 30 "the gateway takes the new keys" through_gateway "$(secret ANON_KEY)" "$(secret SERVICE_ROLE_KEY)"
    # The gateway must reject old keys, and the services must reject old user tokens.
    answers 401 /rest/v1/notes -H "apikey: $old_anon" || die "the old anon key is still valid"
    answers 401 /rest/v1/notes -H "apikey: $old_service" || die "the old service key is still valid"
    answers 401 /rest/v1/notes -H "apikey: $(secret ANON_KEY)" -H "Authorization: Bearer $old_anon" || die "rest accepts an old token"
    answers 400 /storage/v1/bucket -H "Authorization: Bearer $old_service" || die "storage accepts an old token"
    answers 401 /auth/v1/admin/users -H "apikey: $(secret ANON_KEY)" -H "Authorization: Bearer $old_service" || die "auth accepts an old token"
    [ "$(docker exec -i realtime-dev.gardenos-realtime-prod curl -s -o /dev/null -w '%{http_code}' -K - http://localhost:4000/api/tenants/realtime-dev/health \
        <<<"header = \"Authorization: Bearer $old_anon\"")" = 403 ] || die "realtime accepts an old token"
    for service in "${services[@]}"; do docker inspect "$(service_container "$service")"; done >"$work/inspect"
    ! grep -qF -e "$old_jwt" -e "$old_anon" -e "$old_service" "$work/inspect" "$stack"/runtime/*/* || die "an old key is still handed out"
    echo "    old keys and tokens are refused by the gateway, rest, auth, storage and realtime"
    cp "$stack/.env.production" "$before"
    "$stack/scripts/rotate-secrets" --apply >/dev/null
    cmp "$before" "$stack/.env.production" || die "--apply changes a setting"
    wait_for 120 "every service of Supabase's is healthy" services_healthy
    # The remaining steps test only the database.
    compose rm -sf "${services[@]}" >/dev/null 2>&1
    set_to COMPOSE_PROFILES etcd3
}

# rotated_settings BEFORE: checks that all passwords and API keys have changed, that encryption keys have not, and that
# no rotated secret was printed.
rotated_settings() {
    local key same
    for key in JWT_SECRET ANON_KEY SERVICE_ROLE_KEY SUPABASE_PUBLISHABLE_KEY SUPABASE_SECRET_KEY $(sed -n 's/^\([A-Z_]*_PASSWORD\)=.*/\1/p' "$1"); do
        same=$(sed -n "s/^$key=//p" "$1")
        if [ -z "$same" ]; then continue; fi
        [ "$(secret "$key")" != "$same" ] || die "$key is the same"
        ! grep -qF -e "$same" -e "$(secret "$key")" "$work/rotate.log" || die "$key is printed"
    done
    for key in BACKUP_CIPHER_PASS REALTIME_DB_ENC_KEY PG_META_CRYPTO_KEY SECRET_KEY_BASE; do
        [ "$(secret "$key")" = "$(sed -n "s/^$key=//p" "$1")" ] || die "$key was changed"
    done
    cmp "$1" "$stack/.env.production.before" || die "the previous secrets were not saved"
    [ "$(stat -c %a "$stack/.env.production.before")" = 600 ] || die "other users can read the previous secrets"
}
