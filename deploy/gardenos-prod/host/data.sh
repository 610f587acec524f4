# shellcheck shell=bash
# Data migration: dumps the old database, and restores it into a scratch instance as a test and then into the cluster.
# A target is a container with a server that listens at /var/run/postgresql.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources
# shellcheck source=deploy/gardenos-prod/host/extensions.sh
source "$(dirname "${BASH_SOURCE[0]}")/extensions.sh"

scratch=gardenos-scratch

# target CONTAINER COMMAND...: runs the command in the container, passing standard input.
target() { docker exec -i "$@"; }
# Statements with hashes of passwords must not reach a log, even if they fail.
quiet="$safe_path -c log_statement=none -c log_min_duration_statement=-1 -c log_min_error_statement=panic -c client_min_messages=warning"
target_sql() { docker exec -e "PGOPTIONS=$quiet" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$2" -c "$3" </dev/null; }
# target_script CONTAINER DATABASE [OPTIONS]: runs the SQL on standard input.
target_script() { docker exec -i -e "PGOPTIONS=$quiet" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$2" "${@:3}" -f -; }

# ---- facts: what compare.py compares -----------------------------------------------------------------------

# queries NAME...: prints these files of sql/.
queries() {
    local name
    for name in "$@"; do
        cat "$(dirname "${BASH_SOURCE[0]}")/sql/$name.sql"
        [ "$name" != contents ] || queries extension-tables extension-contents
    done
}

# old_facts DATABASE [OPTIONS], new_facts CONTAINER DATABASE [OPTIONS]: run the queries on standard input.
old_facts() { old_options="$old_options $text_options" old psql -XAtq -v ON_ERROR_STOP=1 -v "leave_out=${LEAVE_OUT:-}" -v "major=${major:-}" -d "$1" "${@:2}" -f -; }
new_facts() { quiet="$quiet $text_options" target_script "$1" "$2" -v leave_out= "${@:3}"; }

# old_settings NAME: runs that query after settings.sql. text_options would hide the server's values, and so might the
# settings of an application's database.
old_settings() { queries settings "$1" | old_options="$old_options -c client_encoding=UTF8" old psql -XAtq -v ON_ERROR_STOP=1 -d template1 -f -; }

# old_globals, new_globals CONTAINER: the facts that all databases share.
old_globals() {
    queries globals | old_facts postgres
    old_settings moved-settings
}
new_globals() {
    queries globals | new_facts "$1" postgres
    queries settings moved-settings | target_script "$1" postgres
}

# all_new_facts CONTAINER DIRECTORY [contents [OPTIONS]]: the definitions, and optionally the rows, of the restored databases.
all_new_facts() {
    local database
    new_globals "$1"
    while IFS= read -r database <&5; do
        queries extensions definitions "${@:3:1}" | new_facts "$1" "$database" "${@:4}"
    done 5<"$2/databases"
}

# in_old_databases NAME...: runs these queries in each database that is moved.
in_old_databases() {
    local database databases
    databases=$(old_databases) || return
    while IFS= read -r database <&5; do
        [ -z "$database" ] || queries "$@" | old_facts "$database" || return
    done 5<<<"$databases"
}

# all_old_facts [contents]
all_old_facts() {
    old_globals
    in_old_databases extensions definitions "$@"
}

# check_dependents: fails if --leave-out would take away data, or something that protects it, or if an object cannot be restored.
check_dependents() {
    local found major=${PG_MAJOR:-15}
    [ "${keep_unlogged:-no}" = no ] || major=''
    found=$(in_old_databases jobs extensions failing refusals) || die "cannot read what depends on the extensions of --leave-out"
    [ -z "$found" ] || die "$found"$'\n'"Change or drop each of these objects in the old database, or add the extension to the image (docs/gardenos/move.md)$(about_pigsty "${LEAVE_OUT:-}")"
}

# ---- dump ------------------------------------------------------------------------------------------------

# dump_database DATABASE FILE: writes the dump and prints the facts. Both use one snapshot, so that they agree even
# while clients write.
dump_database() {
    local snapshot session input
    coproc old_facts "$1"
    session=$! input=${COPROC[1]}
    echo 'begin isolation level repeatable read; select pg_export_snapshot();' >&"$input"
    read -r snapshot <&"${COPROC[0]}" || die "cannot take a snapshot of the old database $1"
    old pg_dump -Fc --snapshot "$snapshot" -d "$1" </dev/null >"$2"
    { echo "begin isolation level repeatable read; set transaction snapshot '$snapshot';" && queries extensions definitions contents; } | old_facts "$1"
    dump_queues "$1" "$snapshot" "${2%.dump}"
    exec {input}>&-
    wait "$session"
}

# dump_old DIRECTORY: dumps all databases and roles. The directory appears only when it is complete.
dump_old() {
    local dir=$1 new=$1.new n=0 database
    check_dependents
    rm -rf "$new"
    mkdir -p "$new"
    old pg_dumpall --roles-only </dev/null >"$new/roles.sql"
    old_globals >"$new/facts"
    old_databases >"$new/databases"
    while IFS= read -r database <&3; do
        n=$((n + 1))
        dump_database "$database" "$new/$n.dump" >>"$new/facts"
        docker run -i --rm --network none --entrypoint pg_restore "$image" --list --create --verbose <"$new/$n.dump" >"$new/$n.list"
        grep -q '^;     Dumped from database version' "$new/$n.list" || die "the dump of $database has no table of contents"
        queries extensions entries | old_facts "$database" >"$new/$n.without"
        say "dumped $database to $n.dump: $(du -h "$new/$n.dump" | cut -f 1), $(grep -c '^[0-9]' "$new/$n.list") entries"
    done 3<"$new/databases"
    (cd "$new" && sha256sum -- * >SHA256SUMS)
    sync -f "$new"
    rm -rf "$dir"
    mv "$new" "$dir"
}

# ---- restore -----------------------------------------------------------------------------------------------

# usable_settings: filters SQL. It removes the old JWT secret, libraries that the image may lack, and settings such as
# timeouts that would disturb the agents' sessions.
usable_settings() {
    awk '/^ALTER (ROLE|DATABASE) .* SET "?(app\.settings\.jwt|pgrst\.jwt_secret|[a-z]+_preload_libraries )/ { next }
        /^ALTER ROLE (postgres|replicator|rewinder) (IN DATABASE .* )?SET / && !/ SET (search_path|"[^"]*\.[^"]*") / { next }
        { print }'
}

# The roles that the stack logs in as keep its attributes and passwords; all other roles get their old ones. Grantors
# are not restored: since PostgreSQL 16, only the bootstrap superuser may grant any role, and Supabase's is not ours.
restore_roles() {
    local container=$1 dir=$2 known
    known=$(target_sql "$container" postgres 'select rolcanlogin, quote_ident(rolname) from pg_roles')
    known=$known awk '
        BEGIN { split(ENVIRON["known"], lines, "\n"); for (n in lines) login[substr(lines[n], 3)] = lines[n] ~ /^t/ }
        match($0, /^(CREATE|ALTER) ROLE ("([^"]|"")*"|[^ ;]+)/) {
            role = substr($0, 1, RLENGTH); rest = substr($0, RLENGTH + 1); sub(/^[A-Z]+ ROLE /, "", role)
            if (role in login && (/^CREATE/ || login[role] && rest ~ /^ WITH /)) next
        }
        /^GRANT / { sub(/ GRANTED BY ("([^"]|"")*"|[^ ;]+);$/, ";") }
        { print }' "$dir/roles.sql" | usable_settings | target_script "$container" postgres >/dev/null
    target_sql "$container" postgres "select rolname from pg_authid where rolcanlogin and rolpassword like 'md5%'" |
        sed "s/^/    cannot log in before it gets a new password (its old one is MD5): /"
}

# wanted FILE: filters a restore list on standard input, removing the entries in FILE, their comments, privileges and data,
# and the pg_cron jobs. Jobs run as soon as they are restored, so start_jobs restores them after the cutover.
wanted() {
    awk -v file="$1" '
        BEGIN { while ((getline line < file) > 0) without[line] = 1 }
        /^;\tdepends on:/ && attached { for (i = 4; i <= NF; i++) if ($i in omitted) lines[n] = "" }
        !/^[0-9]+; / { next }
        { entry = $0; sub(/^[0-9]+; [0-9]+ [0-9]+ /, "", entry); sub(/ [^ ]*$/, "", entry); attached = $2 == 0; lines[++n] = $0 }
        ($2 " " $3) in without { omitted[$1 + 0] = 1 }
        ($1 + 0) in omitted || entry in without || entry ~ /^(TABLE DATA|SEQUENCE SET) cron / { lines[n] = "" }
        END { for (i = 1; i <= n; i++) if (lines[i] != "") print lines[i] }'
}

# has_cron FILE: whether pg_cron is restored from this dump.
has_cron() { wanted "$1.without" <"$1.list" | grep ' EXTENSION - pg_cron ' >/dev/null; }

# properties CONTAINER DATABASE FILE: restores the owner, settings and privileges of a database that already existed.
properties() {
    awk '/^[0-9]+; [0-9]+ [0-9]+ (DATABASE|DATABASE PROPERTIES|(ACL|COMMENT) - DATABASE) /' "$3.list" | target "$1" sh -c 'cat >/tmp/properties'
    target "$1" pg_restore -C -L /tmp/properties -f - <"$3.dump" | sed '/^CREATE DATABASE /d' | usable_settings | target_script "$1" "$2" >/dev/null
}

# for_indexes: prints the options with which the restore builds indexes. pgvector refuses to build one with too little
# memory, and a parallel build would take it from the container's small /dev/shm.
for_indexes() {
    local node_mb
    node_mb=$(setting_or POSTGRES_MEMORY 768m)
    echo "-c maintenance_work_mem=$((${node_mb%m} / 2))MB -c max_parallel_maintenance_workers=0"
}

# refresh_views CONTAINER DATABASE FILE: with the database's search path, because a function may name a table without its
# schema. That is safe, since PostgreSQL runs the query as the view's owner.
refresh_views() {
    wanted "$3.without" <"$3.list" | sed -n "/$view_data/p" | target "$1" sh -c 'cat >/tmp/views'
    target "$1" pg_restore -L /tmp/views -f - <"$3.dump" | sed "/^SELECT pg_catalog.set_config('search_path'/d; /^SET row_security/d" |
        quiet="${quiet#"$safe_path"} $(for_indexes)" target_script "$1" "$2" >/dev/null || die "a materialized view in $2 cannot be refreshed. $qualify"
}

view_data='^[0-9]*; [0-9]* [0-9]* MATERIALIZED VIEW DATA '
qualify='If a function does not find a table or another function, run ALTER FUNCTION … SET search_path = public in the old database'

# restore_list CONTAINER DATABASE FILE OPTIONS...: restores the entries of the list on standard input.
restore_list() {
    target "$1" sh -c 'cat >/tmp/contents'
    docker exec -i -e "PGOPTIONS=$quiet $(for_indexes)" "$1" pg_restore -U postgres --exit-on-error --no-tablespaces \
        --no-subscriptions -L /tmp/contents "${@:4}" <"$3.dump" || die "the database $2 cannot be restored; the message above names the object. $qualify"
}

# restore_database CONTAINER DATABASE FILE: restores FILE.dump, without anything of the stack's own.
restore_database() {
    local container=$1 database=$2 file=$3 there list options=(-d postgres -C)
    there=$(target_sql "$container" postgres "select 1 from pg_database where datname = '${database//\'/\'\'}'")
    if [ -n "$there" ]; then
        queries clear | target_script "$container" "$database"
        if has_cron "$file"; then
            # Since version 1.5, pg_cron rejects any other schema that the dump may name.
            target_script "$container" "$database" <<<"select 'create extension pg_cron' from pg_available_extension_versions
                where name = 'pg_cron' and schema = 'pg_catalog' limit 1 \\gexec"
        fi
        options=(-d "$database")
    fi
    list=$(wanted "$file.without" <"$file.list" | sed "/$view_data/d")
    # The queues need pgmq, and the application's objects may need the queues.
    if [ -s "$file.queues" ]; then
        restore_list "$container" "$database" "$file" "${options[@]}" <<<"$(sed '/ EXTENSION - pgmq /q' <<<"$list")"
        target_script "$container" "$database" <"$file.queues" >/dev/null
        list=$(sed '1,/ EXTENSION - pgmq /d' <<<"$list") options=(-d "$database")
    fi
    restore_list "$container" "$database" "$file" "${options[@]}" <<<"$list"
    [ ! -s "$file.queues-after" ] || quiet="$quiet $no_triggers" target_script "$container" "$database" <"$file.queues-after"
    [ -z "$there" ] || properties "$container" "$database" "$file"
    refresh_views "$container" "$database" "$file"
    queries extensions definitions | new_facts "$container" "$database" |
        python3 "$stack/host/compare.py" repairs "${file%/*}/facts" /dev/stdin "$database" | quiet="$quiet $no_triggers" target_script "$container" "$database"
    say "restored $database"
}

# The application's event triggers must not write to the copy.
no_triggers='-c session_replication_role=replica'

# complete_database CONTAINER DATABASE DIRECTORY: adds what the stack needs and the old database lacked. Supabase's
# webhooks are triggers that call pg_net; without it, they would make every write to their tables fail.
complete_database() {
    {
        queries extension-tables queues
        [ "${keep_unlogged:-no}" = yes ] || queries logged
        cat "$stack/postgres/pooler.sql"
        [ "$2" != "$(setting_or POSTGRES_DB postgres)" ] || cat "$stack/postgres/schemas.sql"
        cat <<'SQL'
select format('alter table %s disable trigger %I', tgrelid::regclass, tgname) from pg_trigger
    where tgfoid = to_regproc('supabase_functions.http_request') and not exists (select from pg_extension where extname = 'pg_net') \gexec
analyze;
SQL
    } | quiet="$quiet $no_triggers" target_script "$1" "$2" -v leave_out= -v "database=$2" -v "old_roles=$(sed -n 's/^CREATE ROLE \([a-z_]*\);$/\1/p' "$3/roles.sql" | paste -sd ,)"
}

# start_jobs CONTAINER DIRECTORY: restores the pg_cron jobs, which starts them.
start_jobs() {
    local container=$1 dir=$2 n=0 database
    while IFS= read -r database <&4; do
        n=$((n + 1))
        has_cron "$dir/$n" || continue
        awk '/^[0-9]+; [0-9]+ [0-9]+ (TABLE DATA|SEQUENCE SET) cron /' "$dir/$n.list" | target "$container" sh -c 'cat >/tmp/jobs'
        target_sql "$container" "$database" "truncate cron.job, cron.job_run_details"
        target "$container" pg_restore -U postgres --single-transaction -L /tmp/jobs -d "$database" <"$dir/$n.dump"
        target_script "$container" "$database" <"$stack/patroni/local-jobs.sql"
        say "$database: $(target_sql "$container" "$database" 'select count(*) from cron.job') jobs of pg_cron"
    done 4<"$dir/databases"
}

# restore_all CONTAINER DIRECTORY: restores into a new server, and records its definitions for compare_all.
restore_all() {
    local container=$1 dir=$2 n=0 database
    (cd "$dir" && sha256sum --quiet -c SHA256SUMS) || die "the dump in $dir is damaged"
    new_globals "$container" >"$dir/facts.empty"
    restore_roles "$container" "$dir"
    # Before the databases, because their materialized views are computed again.
    python3 "$stack/host/compare.py" settings "$dir"/facts{,.empty} | target_script "$container" postgres
    while IFS= read -r database <&4; do
        n=$((n + 1))
        restore_database "$container" "$database" "$dir/$n"
    done 4<"$dir/databases"
    all_new_facts "$container" "$dir" >"$dir/facts.restored"
    while IFS= read -r database <&4; do complete_database "$container" "$database" "$dir"; done 4<"$dir/databases"
}

# show_recomputed CONTAINER DIRECTORY: prints an old and a new value of each generated column that differs.
show_recomputed() {
    local database column options
    python3 "$stack/host/compare.py" recomputed "$2"/facts{,.new} "$stack/accepted-differences" | while IFS= read -rd '' database && IFS= read -rd '' column; do
        options=(-F $'\t' -P null=null -v FETCH_COUNT=10000 -v "column=$column")
        LC_ALL=C join -t $'\t' <(queries values | old_facts "$database" "${options[@]}") <(queries values | new_facts "$1" "$database" "${options[@]}") |
            name="$database: $column" awk -F '\t' '$2 != $3 && !found++ {
                printf "    %s is computed again, and its function has changed: for example, %.200s becomes %.200s\n", ENVIRON["name"], $2, $3 }'
    done
}

# compare_all CONTAINER DIRECTORY locked|live: prints the intended differences, and fails if there are others.
compare_all() {
    all_new_facts "$1" "$2" contents >"$2/facts.new"
    target_sql "$1" postgres 'select txid_current()' >"$2/compared-at"
    show_recomputed "$1" "$2" >&2
    python3 "$stack/host/compare.py" report "$2"/facts{,.empty,.restored,.new} "$stack/accepted-differences" "$3" "$2/differences"
}

# ---- steps ---------------------------------------------------------------------------------------------------

start_scratch() {
    local libraries
    libraries=$(preloaded "$image")
    [ "$libraries" = "$(preloaded)" ] || die "the image $image lacks a library of CUSTOM_EXTENSIONS"
    docker rm -fv "$scratch" >/dev/null 2>&1 || true
    docker run --detach --name "$scratch" --network none --cap-drop ALL --security-opt no-new-privileges \
        --shm-size 256m --env GARDENOS_AGENT_DIR=/tmp/agent --entrypoint sleep "$image" infinity >/dev/null
    target "$scratch" sh -c 'mkdir -p /tmp/agent && cat >/tmp/agent/role-passwords.psql' <"$stack/runtime/postgres-1/role-passwords.psql"
    setting VAULT_ROOT_KEY | target "$scratch" sh -c 'cat >/tmp/agent/vault-root-key'
    target "$scratch" initdb -D /var/lib/postgresql/data/scratch --encoding UTF8 --locale en_US.UTF-8 --auth trust >/dev/null </dev/null
    target "$scratch" pg_ctl -D /var/lib/postgresql/data/scratch -w -t 3600 -s -l /tmp/server.log start \
        -o "-c listen_addresses= -c wal_level=logical -c shared_preload_libraries=$libraries -c fsync=off -c cron.database_name=$(cron_database) \
            -c vault.getkey_script=/usr/local/share/gardenos/vault-key" </dev/null
    docker exec "$scratch" /usr/local/share/gardenos/post-bootstrap \
        'host=/var/run/postgresql user=postgres dbname=postgres' </dev/null
}

# try_dump DIRECTORY: restores the dump into an isolated server and compares it, while the old database is in use.
try_dump() (
    trap 'docker rm -fv "$scratch" >/dev/null 2>&1 || true' EXIT
    start_scratch
    restore_all "$scratch" "$1"
    compare_all "$scratch" "$1" live
    start_jobs "$scratch" "$1"
    say "the dump can be restored: $(tr '\n' ' ' <"$1/databases")restored in a scratch instance"
)

step_backup() {
    dump_old "$var/backup"
    try_dump "$var/backup"
}

# need_empty CONTAINER: a restore drops the stack's schemas, and a failed restore has the whole cluster deleted.
need_empty() {
    local database databases
    databases=$(target_sql "$1" postgres 'select datname from pg_database where not datistemplate')
    while IFS= read -r database; do
        [ "$(target_sql "$1" "$database" 'select count(*) from pg_stat_user_tables')" = 0 ] ||
            die "the new cluster already has tables in the database $database, so nothing is restored into it; to keep it as it is, use --without-old"
    done <<<"$databases"
}

# The marker records that the cluster contains a copy, so that a later run recreates the cluster instead of restoring
# over it.
step_restore() {
    local name old_is=locked
    [ "$MODE" != rehearse ] || old_is=live
    name=$(leader_container) || die "the cluster has no leader"
    need_empty "$name"
    touch "$var/restore-began"
    sync "$var/restore-began"
    dump_old "$var/final"
    restore_all "$name" "$var/final"
    compare_all "$name" "$var/final" "$old_is"
}

# The services' migrations, the smoke test and the switchover have all run since the step `restore` compared the copy.
step_compare() {
    local name services=''
    name=$(leader_container) || die "the cluster has no leader"
    [ "$WITHOUT_SUPABASE" = yes ] || services=$(setting_or POSTGRES_DB postgres)
    all_new_facts "$name" "$var/final" contents -v "before=$(<"$var/final/compared-at")" >"$var/final/facts.last"
    python3 "$stack/host/compare.py" kept "$var"/final/facts.{new,last} "$stack/accepted-differences" "$services" "$MODE"
}

# unchanged: succeeds if the old database still has the restored definitions and rows.
unchanged() { cmp -s "$var/final/facts" <(all_old_facts contents); }

# same_definitions: succeeds if the old database still has the definitions that the step `backup` has tried.
# cmp would stop reading at the first difference, and the client would print "Broken pipe".
same_definitions() { [ "$(grep -svE '"aspect": "(rows|values|position|content)"' "$var/backup/facts")" = "$(all_old_facts)" ]; }
