# shellcheck shell=bash
# Scenarios of deploy/gardenos-prod/test-deploy: a rehearsal, a failure, an update, the loss of the server, and a
# deployment that is given only the host. Sourced.
# shellcheck disable=SC2154,SC2016 # set by the test; for the shell of the host

# succeeds COMMAND...: keeps the output in run.log.
succeeds() { "$@" >"$work/run.log" 2>&1 </dev/null || { cat "$work/run.log" && die "this fails: $*"; }; }
expect_said() { said "$1" || { cat "$work/run.log" && die "the output lacks '$1'"; }; }
show_run() { sed 's/^/    /' "$work/run.log"; }
host_setting() { inside sed -n "s/^$1=//p" /opt/gardenos-prod/.env.production </dev/null; }
set_on_host() {
    local pair
    for pair in "$@"; do inside sed -i "s|^${pair%%=*}=.*|$pair|" /opt/gardenos/deploy/gardenos-prod/.env.production </dev/null; done
}

nothing_public() {
    local port
    for port in 80 443 5000 5001 18000; do
        ! (exec 3<>"/dev/tcp/$address/$port") 2>/dev/null || die "port $port is public before the cutover"
    done
}
nothing_writable() { [ "$(inside docker ps --filter name=gardenos- --format '{{.Names}}' </dev/null | grep -vc -- -etcd-)" = 0 ]; }

rehearsal() {
    local pid before=$writes
    say "a rehearsal, while a client writes to the old database"
    succeeds deploy --rehearse &
    pid=$!
    while runs "$pid"; do
        old_takes_writes rehearsal || die "the rehearsal blocks a write"
        nothing_public
        sleep 1
    done
    wait "$pid"
    expect_said 'expected downtime: .* [1-9][0-9]* s'
    expect_said '^warning: the backups are only on this server'
    nothing_writable || die "the rehearsal's copy is still running"
    tail -n 4 "$work/run.log" | sed 's/^/    /'
    echo "    $((writes - before)) writes meanwhile"
}

# The bucket is outside the host. Every cluster that is recreated from now on finds an earlier one's repository there.
backups_off_site() {
    local endpoint
    docker cp "$host:/opt/gardenos/deploy/gardenos-prod/certs/ca" "$work/ca" >/dev/null
    start_s3 "$work/ca"
    endpoint=$(docker inspect -f '{{.NetworkSettings.IPAddress}}' "$s3"):9000
    set_on_host BACKUP_TYPE=s3 "BACKUP_S3_ENDPOINT=$endpoint" BACKUP_S3_REGION=us-east-1 BACKUP_S3_BUCKET=gardenos-backups \
        BACKUP_S3_KEY=of-the-test BACKUP_S3_KEY_SECRET=of-the-test-0123456789 BACKUP_S3_CA_FILE=/etc/gardenos/certs/ca.crt
}

# All containers are healthy, but Realtime may not use wal2json.
failed_deployment() {
    local file=/opt/gardenos-prod/patroni/patroni-common.yml
    say "a deployment in which Realtime delivers no changes"
    inside sed -i.good 's/, wal2json$//' "$file"
    ! deploy >"$work/run.log" 2>&1 || die "the deployment succeeds"
    expect_said 'the smoke test failed for realtime;'
    tail -n 4 "$work/run.log" | sed 's/^/    /'
    nothing_public
    nothing_writable || die "the failed deployment is still running"
    wait_until 20 "the old database accepts writes" old_takes_writes failure
    inside mv "$file.good" "$file"
    in_s3 -o /dev/null "https://localhost:9000/gardenos-backups$(host_setting BACKUP_S3_PATH)/backup/gardenos/backup.info"
    keys_in_s3 >"$work/bucket.before"
}

bucket_is_kept() { [ ! -e "$work/bucket.before" ] || [ -z "$(keys_in_s3 | comm -13 - "$work/bucket.before")" ] || die "objects were deleted from the bucket"; }

# relabel_image LABEL [BASE]: writes update.tar, in which gardenos/postgres:15 is another image than on the host.
relabel_image() {
    inside sh -ec 'name=gardenos/postgres:15; present=$(docker image inspect -f "{{.Id}}" $name)
        new=$(printf "FROM %s\nLABEL deployed=%s\n" "${1:-$name}" "$0" | docker build -q -t $name - 2>/dev/null)
        docker save $name; docker tag "$present" $name; docker rmi --no-prune "$new" >/dev/null' "$@" </dev/null >"$work/update.tar"
}

nodes_have_label() {
    [ "$(inside docker inspect -f '{{.Config.Labels.deployed}}' gardenos-postgres-{1,2,3}-prod </dev/null | sort -u)" = "$1" ] || die "a node has the old image"
}

watch_events() {
    inside sh -c 'echo $$ >/tmp/events.pid; exec docker events --filter event=start --filter event=die --format "{{.Action}} {{.Actor.Attributes.name}}"' </dev/null >"$work/events" &
}

# node_events: prints the nodes' starts and stops since watch_events.
node_events() {
    inside sh -c 'kill "$(cat /tmp/events.pid)"' </dev/null
    awk '/gardenos-postgres/ {print $1}' "$work/events" | paste -sd ' '
}

# update [BASE]: a new image and a changed setting, with no other argument.
update() {
    say "a deployment with a new image"
    relabel_image again "$@"
    set_on_host STATISTICS_PASSWORD=changed-on-the-host
    watch_events
    succeeds "$script" --images "$work/update.tar"
    [ "$(node_events)" = 'die start die start die start' ] || { cat "$work/events" && die "the nodes were not replaced one at a time"; }
    nodes_have_label again
    expect_said 'is read through 5001'
    ! said 'after the switchover' || die "the verification of an update switches over"
    inside curl -fsS -o /dev/null -u admin:changed-on-the-host http://127.0.0.1:7000/stats || die "a changed setting was not applied"
    echo "    one node at a time was replaced, the changed setting applies, and the stack was verified again"
}

install_docker() {
    inside apt-get install -qqy docker.io >"$work/apt.log" 2>&1 </dev/null
    wait_until 60 "Docker starts" inside sh -c 'docker info >/dev/null 2>&1'
}

later_storage_is_refused() {
    say "an old Storage that is ahead of ours"
    old_sql crm "insert into storage.migrations values (1000, 'of-a-later-version')"
    fails deploy
    expect_said 'the old Storage is ahead of the new one'
    inside test ! -e /var/lib/gardenos || die "a refusal changed something"
    old_sql crm 'delete from storage.migrations where id = 1000'
}

# deploy_last_release PROGRAMS: with that release's scripts, settings and agent. Sets `released_storage` to its Storage.
deploy_last_release() {
    local dir=$work/released service image released
    say "a deployment of the last release"
    mkdir -p "$dir"
    git -C "$project" archive "$released_commit" deploy | tar -C "$dir" -x
    cp "$1/garden-agent" "$dir"
    printf '%s\n' 'FROM gardenos/postgres:current' 'COPY garden-agent /usr/local/bin/'{garden-agent,gardenctl} \
        'COPY deploy/gardenos-prod/postgres /usr/local/share/gardenos' >"$dir/Dockerfile"
    install_docker
    inside docker load -q <"$work/images.tar" >/dev/null
    # That release names earlier versions of Supabase's images, and the host has no registry.
    while read -r service image; do
        released=$(sed -n "s/^ *image: \${${service}_IMAGE:-\(.*\)}$/\1/p" "$dir/deploy/gardenos-prod/docker-compose.yml")
        printf 'FROM %s\nENV STAND_IN_EARLIER=yes\n' "$image" | inside docker build -q -t "$released" - >/dev/null
        [ "$service" != STORAGE ] || released_storage=$released
    done <"$work/supabase-images"
    inside docker tag gardenos/postgres:15 gardenos/postgres:current </dev/null
    tar -C "$dir" -c Dockerfile garden-agent deploy/gardenos-prod/postgres | inside docker build -q -t gardenos/postgres:15 - >/dev/null
    write_settings "$dir"
    script=$dir/deploy/deploy-gardenos-prod-to-hetzner.sh succeeds deploy --images ''
}

# is_published NAME: whether the API's users can read this table, which is created if it is missing.
is_published() {
    [ "$(new_sql 5000 crm "set client_min_messages = warning; create table if not exists public.$1(); select has_table_privilege('authenticated', 'public.$1', 'select')")" = t ]
}

# on_terminal ANSWERS OPTION...
on_terminal() { tr ' ' '\n' <<<"$1" | command script -qec "$script ${*:2}" /dev/null; }

storage_is_migrated() { [ "$(new_sql 5000 crm 'select count(*) from storage.migrations where id = 72')" = 1 ]; }

migration_needs_consent() {
    local before
    say "an update without consent to Storage's migration"
    before=$(containers_started)
    fails "$script"
    expect_said 'Update Storage, without a way back?'
    release_is_back
    [ "$before" = "$(containers_started)" ] || die "containers were restarted without consent"
}

update_without_migration() {
    inside sh -c "echo STORAGE_IMAGE=$released_storage >>/opt/gardenos-prod/.env.production" </dev/null
    update gardenos/postgres:current
    ! storage_is_migrated || die "STORAGE_IMAGE does not postpone the migration"
    is_published unasked || die "an update has made new tables private without asking"
    writer_continues
}

return_to_last_release() {
    say "back to the last release"
    succeeds "$script" --undo --yes
    sed '/^==> previous/,$d; s/^/    /' "$work/run.log"
    release_is_back
    writer_continues
    succeeds inside /opt/gardenos-prod/scripts/backup diff
}

owner_is_asked_once() {
    say "the whole update, whose owner is asked"
    succeeds on_terminal 'yes yes'
    nodes_have_label again
    expect_said 'Update Storage, without a way back?'
    expect_said 'made a backup; scripts/restore-cluster --time'
    storage_is_migrated || die "Storage was not updated"
    ! is_published asked || die "a new table is still published"
    is_published unasked || die "an existing table has lost its privileges"
    succeeds on_terminal ''
    ! said 'Type yes' || die "the owner is asked again"
    fails "$script" --undo --yes
    expect_said "$released_storage cannot store files"
}

earlier_release() {
    local programs released_storage
    programs=$(released_agent)
    start_old_server
    later_storage_is_refused
    deploy_last_release "$programs"
    release_picture >"$work/release"
    start_new_writer
    migration_needs_consent
    update_without_migration
    return_to_last_release
    owner_is_asked_once
    new_writer_lost_nothing
    succeeds inside /opt/gardenos-prod/scripts/restore-drill
    ! old_takes_writes closed || die "the old database still accepts writes"
    same_data
    succeeds "$script" --rollback --yes
    old_sql crm 'create table after_rollback()'
}

# api PATH [CURL OPTIONS]: a request to the public address, with the CA and the key that the first server had.
api() { curl -sS --fail-with-body --max-time 20 --cacert "$work/ca.crt" --connect-to "::$address:" -H "apikey: $service_key" "${@:2}" "https://gardenos-host$1"; }

# archived_rows_are_back COUNT: so many of the writer's rows were in the archive. Only the last of the others may be lost.
archived_rows_are_back() {
    local back
    database_host=localhost new_sql 5000 crm 'select n from public.ledger' >"$work/rows"
    grep -xFf "$work/rows" "$work/acknowledged" >"$work/back" || die "all acknowledged rows are lost"
    back=$(wc -l <"$work/back")
    [ "$back" -ge "$1" ] || die "only $back of $1 archived rows are back"
    head -n "$back" "$work/acknowledged" | cmp - "$work/back" || die "a row is lost, although later ones are back"
    echo "    $back of $(wc -l <"$work/acknowledged") acknowledged rows are back, with all $1 of before the last check of the archive"
}

# Needs start_new_writer.
recovery() {
    local archived service_key login='{"email": "later@example.org", "password": "of-the-later-0123456789", "email_confirm": true}'
    say "the server is lost"
    ! "$script" --recover gardenos-host >"$work/run.log" 2>&1 || die "--recover overwrites a running stack"
    expect_said 'needs an empty server'
    service_key=$(host_setting SERVICE_ROLE_KEY)
    api /storage/v1/object/pictures/saved.txt -d saved >/dev/null
    succeeds inside /opt/gardenos-prod/scripts/backup diff
    # Only an archive of version 0.4.0 has this file.
    api /storage/v1/object/pictures/released.txt -d released >/dev/null
    git -C "$project" archive 0fb6b141 deploy/gardenos-prod/scripts | inside sh -c 'mkdir /tmp/released && tar -C /tmp/released -x'
    succeeds inside env GARDENOS_ENV=/opt/gardenos-prod/.env.production /tmp/released/deploy/gardenos-prod/scripts/backup-files full
    # After the last backup: these changes are only in the WAL archive, and the file is nowhere.
    api /storage/v1/object/pictures/unsaved.txt -d unsaved >/dev/null
    api /auth/v1/admin/users -d "$login" >/dev/null
    new_sql 5000 crm "insert into sales.writes(who) values ('archived'); alter role replicator password 'changed since the secrets were saved'"
    writes=$((writes + 1))
    writer_continues
    archived=$(acknowledged)
    succeeds inside /opt/gardenos-prod/scripts/backup check
    writer_continues
    docker kill "$host" >/dev/null
    docker cp "$host:/tmp/acknowledged" "$work/acknowledged" >/dev/null
    remove_host
    echo "    deleted at $(date -u +%T)"
    keys_in_s3 >"$work/bucket.before"
    # Docker would give the new host the address of the lost one.
    docker run --detach --rm --name "$host-address" debian:bookworm-slim sleep 3000 >/dev/null
    use_debian 13
    start_host
    docker rm -f "$host-address" >/dev/null
    # Only the base image and Supabase's images are sent: the server builds the others.
    docker save debian:bookworm-slim "${names[@]:4}" -o "$work/update.tar"
    succeeds "$script" --recover --build --images "$work/update.tar" new-host
    show_run
    expect_said 'does not have the address .* of BIND_DATABASE'
    expect_said 'commits after 20[0-9-]* .* are lost'
    [[ $(inside cat /var/lib/gardenos/lost-files) =~ ^pictures/unsaved.txt/[0-9a-f-]+$ ]] || die "the lost file is not the one that is reported"
    [ "$(database_host=localhost new_sql 5000 crm 'select (select count(*) from sales.customers), count(*) from sales.writes')" = "20000|$writes" ] || die "rows are missing"
    archived_rows_are_back "$archived"
    [ "$(api /storage/v1/object/pictures/saved.txt)" = saved ] || die "a saved file is missing"
    [ "$(api /storage/v1/object/pictures/released.txt)" = released ] || die "a file that version 0.4.0 has saved is missing"
    api '/auth/v1/token?grant_type=password' -d "$login" >/dev/null || die "a user cannot log in"
    old_users_go_on
    bucket_is_kept
    ! keys_in_s3 | comm -23 - "$work/bucket.before" | grep -v "^$(host_setting BACKUP_S3_PATH | cut -c 2-)/" || die "the recovery wrote to the lost server's repository"
    echo "    rows, files and logins are back"
}

# An old Supabase in containers, as its own Compose file names them, with PostgreSQL 17.
old_supabase_in_containers() {
    inside service postgresql stop >/dev/null </dev/null
    install_docker
    image_of_17
    docker save gardenos/postgres:17 "${names[@]:1}" | inside docker load -q >/dev/null
    inside bash -e >/dev/null <<'END'
docker run --detach --name supabase-db --no-healthcheck --entrypoint sh gardenos/postgres:17 -c '[ -d data/old ] || initdb -U supabase_admin -A trust data/old; exec postgres -D data/old'
for file in /usr/share/postgresql/17/extension/pgjwt*; do docker cp "$file" supabase-db:/usr/share/postgresql/17/extension/; done
docker create --name supabase-auth --env GOTRUE_DISABLE_SIGNUP=true --env GOTRUE_SITE_URL=https://crm.example.org \
    --env GOTRUE_EXTERNAL_GOOGLE_ENABLED=true --env GOTRUE_EXTERNAL_GOOGLE_CLIENT_ID=crm gardenos/postgres:17
docker create --name supabase-storage --volume /srv/supabase/volumes/storage:/var/lib/storage gardenos/postgres:17
END
    wait_until 120 "the old server starts" inside docker exec supabase-db pg_isready -q
    inside docker exec -i supabase-db psql -U supabase_admin -d postgres -XAtq -v ON_ERROR_STOP=1 <"$project/deploy/gardenos-prod/tests/host/old.sql" >/dev/null
}

# The three steps with default settings. The operator keeps the backups local, leaves new tables as they are, and continues.
only_the_host() {
    local url
    say "a deployment that is given only the host"
    rm -rf "$XDG_CONFIG_HOME" "$work/app"
    mkdir "$work/app"
    use_debian 13
    start_host
    old_supabase_in_containers
    allow_nested_limits
    (cd "$work/app" && succeeds on_terminal 'yes no yes' --ssh-config "$work/ssh_config" gardenos-host)
    [ "$(host_setting PG_MAJOR) $(host_setting SITE_URL)" = '17 https://crm.example.org' ] || die "the old server's version and settings were not detected"
    expect_said 'google fails until you register https://gardenos-host/auth/v1/callback'
    inside grep -qx 'GOTRUE_EXTERNAL_GOOGLE_REDIRECT_URI=https://gardenos-host/auth/v1/callback' /opt/gardenos-prod/runtime/auth/auth.env || die "the login with Google is lost"
    old_users_go_on
    echo SUPABASE_SERVICE_ROLE_KEY=of-the-old-server >"$work/app/.env.local"
    (cd "$work/app" && succeeds "$setup_script")
    show_run
    expect_said '^warning: SUPABASE_SERVICE_ROLE_KEY'
    url=$(grep '_URL=' "$work/app/.env.local")
    (cd "$work/app" && succeeds "$setup_script" --service-key)
    ! said '^warning: SUPABASE_SERVICE' || die "the current service key gets a warning"
    [ "$url" = "$(grep '_URL=' "$work/app/.env.local")" ] || die "a second set-up changes the tunnel's ports"
    [ "$(as_developer DATABASE_URL 'select count(*) from sales.orders')" = 20000 ] || die "the tunnel does not reach the database"
    curl -fsS -o /dev/null -H "apikey: $(sed -n 's/^SUPABASE_SERVICE_ROLE_KEY=//p' "$work/app/.env.local")" \
        "$(sed -n 's/^NEXT_PUBLIC_SUPABASE_URL=//p' "$work/app/.env.local")/auth/v1/admin/users" || die "the application cannot use Supabase"
    succeeds "$setup_script" --close-tunnel
    ! as_developer DATABASE_URL 'select 1' 2>/dev/null || die "the tunnel is still open"
    inside docker stop supabase-db >/dev/null
    succeeds "$script" --save-secrets
    inside docker start supabase-db >/dev/null
    wait_until 120 "the old server starts" inside docker exec supabase-db pg_isready -q
    succeeds "$script" --rollback --yes
    inside docker exec supabase-db psql -U supabase_admin -d crm -qc 'create table after_rollback()'
    echo "    the set-up and the rollback need no arguments"
}
