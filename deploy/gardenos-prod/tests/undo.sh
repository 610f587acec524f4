# shellcheck shell=bash
# A scenario of deploy/gardenos-prod/test-deploy: updates fail and are undone, while an application writes. Sourced.
# shellcheck disable=SC2154,SC2016 # set by the test; for the shell of the host

fails() { ! "$@" >"$work/run.log" 2>&1 </dev/null || { cat "$work/run.log" && die "this succeeds: $*"; }; }

start_new_writer() {
    inside rm -f /tmp/{stop,acknowledged,refused} </dev/null
    new_sql 5000 crm 'set client_min_messages = warning; drop table if exists public.ledger; create table public.ledger(n int)'
    start_old_writer env "PGPASSWORD=$(host_setting POSTGRES_PASSWORD)" psql 'host=gardenos-host port=5000 user=postgres dbname=crm sslmode=require connect_timeout=10'
    writer_continues
}

acknowledged() { inside sh -c 'cat /tmp/acknowledged 2>/dev/null | wc -l' </dev/null; }
acknowledged_more() { [ "$(acknowledged)" -gt "$1" ]; }
writer_continues() { wait_until 120 "the writer gets a row acknowledged" acknowledged_more "$(acknowledged)"; }

new_writer_lost_nothing() {
    writer_continues
    inside sh -c 'touch /tmp/stop /tmp/refused; cat /tmp/acknowledged' </dev/null >"$work/acknowledged"
    new_sql 5000 crm 'select n from public.ledger' >"$work/rows"
    ! grep -vxFf "$work/rows" "$work/acknowledged" || die "these acknowledged rows are lost"
    echo "    all $(wc -l <"$work/acknowledged") acknowledged rows are there; $(inside sh -c 'wc -l </tmp/refused' </dev/null) writes failed"
}

# The installed files, the generated configuration of a node, and the image and configuration of each container.
release_picture() {
    inside bash -c 'cd /opt/gardenos && find . -type f ! -path "*/runtime/*" ! -name .env.production ! -name "*.pyc" | sort | xargs sha256sum
        ls deploy/gardenos-prod/runtime/postgres-1/*.yml; sha256sum deploy/gardenos-prod/runtime/postgres-1/10-common.yml
        docker image inspect -f "{{.Id}}" gardenos/postgres:15
        docker inspect -f "{{.Name}} {{.State.Status}} {{.Image}} {{index .Config.Labels \"com.docker.compose.config-hash\"}}" $(docker ps -aq) | sort' </dev/null
}

release_is_back() { release_picture | diff "$work/release" - || die "this is not the previous release"; }
containers_started() { inside sh -c 'docker inspect -f "{{.Name}} {{.State.StartedAt}}" $(docker ps -q) | sort' </dev/null; }

undo_after_missing_image() {
    local before
    say "an update that names a missing image"
    before=$(containers_started)
    set_on_host HAPROXY_IMAGE=gardenos/haproxy:missing
    fails "$script" --yes
    expect_said "the step 'images' failed"
    expect_said '--undo returns to'
    fails "$script" --rollback
    expect_said 'return to the data of 20[0-9-]* [0-9:]* UTC, without all later writes'
    fails "$script" --undo
    expect_said 'previous values: HAPROXY_IMAGE$'
    [ "$(host_setting HAPROXY_IMAGE)" = gardenos/haproxy:missing ] || die "the update was undone without consent"
    succeeds "$script" --undo --yes
    [ "$(host_setting HAPROXY_IMAGE)" = gardenos/haproxy:1 ] || die "the setting is not back"
    release_is_back
    [ "$before" = "$(containers_started)" ] || die "containers were restarted, although the update had not changed them"
    fails "$script" --undo --yes
    expect_said 'no update to undo'
}

# The new release changes a file, adds a script and a file of the agents' configuration, and moves the image's tag. The
# owner changes two settings, a secret and the retention, and adds a service that cannot start.
update_fails_at_its_end() {
    local files=$work/checkout/deploy/gardenos-prod
    say "an update that fails after it has replaced the nodes and services"
    relabel_image failed
    echo '# changed' >>"$files/patroni/patroni-common.yml"
    echo 'for n in 1 2 3; do echo "{}" | place "$runtime/postgres-$n/60-added.yml" 640; done' | tee "$files/scripts/added" >>"$files/scripts/configure"
    set_on_host SITE_URL=https://failed.example.org MAX_CONNECTIONS=150 STATISTICS_PASSWORD=changed-by-the-update BACKUP_RETENTION_FULL=9
    inside sh -c 'echo "  added: {image: gardenos/haproxy:1, entrypoint: /missing}" >>/opt/gardenos-prod/docker-compose.override.yml' </dev/null
    fails "$script" --yes --images "$work/update.tar"
    expect_said "the step 'publish' failed"
    nodes_have_label failed
    inside docker inspect gardenos-auth-prod </dev/null | grep -F failed.example.org >/dev/null || die "Auth was not replaced"
    # The stand-ins for Auth and Realtime keep no list of their migrations.
    new_sql 5000 crm "create table auth.schema_migrations as select '20270101000000' as version; insert into storage.migrations values (80, 'add-index');
        create table realtime.schema_migrations as select 20270202000000 as version"
}

update_breaks_a_node() {
    say "a second update, whose nodes cannot start"
    inside sed -i '/^  postgres-[123]:/s|}$|, entrypoint: /missing}|' /opt/gardenos-prod/docker-compose.override.yml </dev/null
    fails "$script" --yes
    expect_said "the step 'nodes' failed"
    [ "$(inside docker ps -q --filter 'name=^gardenos-postgres-[123]-prod$' </dev/null | wc -l)" = 2 ] || die "the update has not broken exactly one node"
}

undo_is_interrupted() {
    local pid
    say "an undo that loses its connection, is killed, and is repeated"
    watch_events
    in_background "$script" --undo --yes
    await_step etcd
    expect_said 'previous Auth .*: 20270101000000$'
    expect_said 'previous Storage .*: add-index$'
    expect_said 'previous Realtime .*: 20270202000000$'
    sed '/^==> previous/,$d; s/^/    /' "$work/run.log"
    kill -9 -- "-$pid"
    wait "$pid" 2>/dev/null || true
    wait_until 600 "the undo continues without the operator" inside grep -q '^ *\[1/2\]' /var/lib/gardenos/run/log </dev/null
    in_background "$script" --undo --yes
    wait_until 60 "the command attaches" said '^==> attached'
    inside sh -c 'kill -9 "$(cat /var/lib/gardenos/run/pid)"' </dev/null
    ! wait "$pid" || die "a killed undo succeeds"
    succeeds "$script" --undo --yes
    expect_said '^==> the update is undone'
    [[ $(node_events) =~ ^(die\ )*start\ die\ start\ die\ start$ ]] || { cat "$work/events" && die "the nodes were not replaced one at a time, the broken one first"; }
}

failed_updates() {
    release_picture >"$work/release"
    start_new_writer
    undo_after_missing_image
    update_fails_at_its_end
    writer_continues
    update_breaks_a_node
    writer_continues
    undo_is_interrupted
    is_undone
}

is_undone() {
    release_is_back
    [ "$(host_setting SITE_URL) $(host_setting MAX_CONNECTIONS)" = ' 200' ] || die "the settings are not back"
    [ "$(host_setting BACKUP_RETENTION_FULL)" = 9 ] || die "the backups expire earlier again"
    inside curl -fsS -o /dev/null -u admin:changed-by-the-update http://127.0.0.1:7000/stats </dev/null || die "the previous secret is back"
    new_writer_lost_nothing
    succeeds inside /opt/gardenos-prod/scripts/backup diff
    same_data
}

undo() {
    start_old_server
    succeeds deploy
    expect_said '^==> compare:'
    fails "$script" --undo --yes
    expect_said 'no update to undo'
    failed_updates
}
