# shellcheck shell=bash
# Data migration: dumps the old database, and restores it into a scratch instance as a test and then into the cluster.
# Sourced by `step`. A target is a container with a server that listens at /var/run/postgresql.
# shellcheck disable=SC2154 # from lib.sh and step

scratch=gardenos-scratch

# target CONTAINER COMMAND...: runs the command in the container, passing standard input.
target() { docker exec -i "$@"; }
# Statements with hashes of passwords must not reach a log, even if they fail.
quiet="-c log_statement=none -c log_min_duration_statement=-1 -c log_min_error_statement=panic -c client_min_messages=warning"
target_sql() { docker exec -e "PGOPTIONS=$quiet" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$2" -c "$3" </dev/null; }

# ---- dump ------------------------------------------------------------------------------------------------

# entries_of DATABASE EXTENSIONS: prints the dump entries that belong to these comma-separated extensions: the
# extensions, their table data, their privileges, and dependent views such as the vault's decrypted_secrets.
entries_of() {
    old psql -XAtq -v ON_ERROR_STOP=1 -v "names=$2" -d "$1" -f - <<'SQL'
set search_path = pg_catalog;
with recursive gone as (select oid, extname from pg_extension where extname = any (string_to_array(:'names', ','))),
    mine as (select classid, objid from pg_depend where refclassid = 'pg_extension'::regclass and refobjid in (select oid from gone) and deptype = 'e'),
    lost as (select * from mine union select 'pg_class'::regclass::oid, ev_class
        from lost join pg_depend d on (refclassid, refobjid) = (lost.classid, lost.objid) and d.classid = 'pg_rewrite'::regclass
        join pg_rewrite r on r.oid = d.objid and ev_type = '1'),
    views as (select c.oid, nspname, relname from pg_class c join pg_namespace n on n.oid = relnamespace
        where relkind = 'v' and ('pg_class'::regclass, c.oid) in (table lost except table mine))
select 'EXTENSION - ' || extname from gone
union all select format(entry, nspname, relname) from views, unnest(array['VIEW %s %s', 'COMMENT %s VIEW %I', 'ACL %s TABLE %I']) entry
union all select format('%s %s COLUMN %I.%I', entry, nspname, relname, attname)
    from views join pg_attribute on attrelid = views.oid, unnest(array['COMMENT', 'ACL']) entry
union all select 'COMMENT - EXTENSION ' || quote_ident(extname) from gone
union all select format('ACL %s %s %I(%s)', nspname, case prokind when 'p' then 'PROCEDURE' else 'FUNCTION' end, proname, pg_get_function_identity_arguments(p.oid))
    from pg_proc p join pg_namespace n on n.oid = pronamespace where ('pg_proc'::regclass, p.oid) in (select * from mine)
union all select unnest(array[format('ACL %s %s %I', nspname, case relkind when 'S' then 'SEQUENCE' else 'TABLE' end, relname),
        format('TABLE DATA %s %s', nspname, relname), format('SEQUENCE SET %s %s', nspname, relname)])
    from pg_class c join pg_namespace n on n.oid = relnamespace where ('pg_class'::regclass, c.oid) in (select * from mine)
union all select format('ACL %s TYPE %I', nspname, typname)
    from pg_type t join pg_namespace n on n.oid = typnamespace where ('pg_type'::regclass, t.oid) in (select * from mine)
union all select format('ACL - SCHEMA %I', nspname) from pg_namespace n where ('pg_namespace'::regclass, n.oid) in (select * from mine);
SQL
}

# dump_old DIRECTORY: dumps all databases and roles. The directory appears only when it is complete.
dump_old() {
    local dir=$1 new=$1.new n=0 database
    rm -rf "$new"
    mkdir -p "$new"
    old pg_dumpall --roles-only </dev/null >"$new/roles.sql"
    old_databases >"$new/databases"
    while IFS= read -r database <&3; do
        n=$((n + 1))
        old pg_dump -Fc -d "$database" </dev/null >"$new/$n.dump"
        docker run -i --rm --network none --entrypoint pg_restore "$image" --list <"$new/$n.dump" >"$new/$n.list"
        grep -q '^;     Dumped from database version' "$new/$n.list" || die "the dump of $database has no table of contents"
        say "dumped $database: $(du -h "$new/$n.dump" | cut -f 1), $(grep -c '^[0-9]' "$new/$n.list") entries"
    done 3<"$new/databases"
    n=0
    while IFS= read -r database <&3; do
        n=$((n + 1))
        # Record the schema of each extension, because dependent objects refer to it.
        old_sql "$database" "select quote_ident(extname) || ' ' || quote_ident(nspname)
            from pg_extension e join pg_namespace s on s.oid = extnamespace where extname <> 'plpgsql'" >"$new/$n.extensions"
        entries_of "$database" "${LEAVE_OUT:-}" >"$new/$n.without"
        sed -n 's/^VIEW \(.*\)/    the view \1 is left out: it needs an extension of --leave-out/p' "$new/$n.without"
    done 3<"$new/databases"
    (cd "$new" && sha256sum -- * >SHA256SUMS)
    sync -f "$new"
    rm -rf "$dir"
    mv "$new" "$dir"
}

# ---- restore -----------------------------------------------------------------------------------------------

# In Supabase, default privileges expose everything that `postgres` creates in the schema public through the API. A
# separate role runs the restore, so that private tables stay private.
restorer=gardenos_restorer

# Roles that exist in the target keep the stack's passwords; other roles are restored with their own. The API roles keep
# their timeouts and PostgREST settings, except the old JWT secret, because pgrst.db_pre_request may enforce access
# control.
restore_roles() {
    local container=$1 dir=$2 known
    known=$(mktemp)
    target_sql "$container" postgres 'select quote_ident(rolname) from pg_roles' >"$known"
    awk -v known="$known" '
        BEGIN { while ((getline role < known) > 0) there[role] = 1 }
        /^ALTER ROLE (anon|authenticated|service_role|authenticator) SET ([a-z_]+_timeout |"pgrst\.)/ && !/"pgrst\.jwt_secret/ { print; next }
        match($0, /^(CREATE|ALTER) ROLE ("([^"]|"")*"|[^ ;]+)/) {
            role = substr($0, RSTART, RLENGTH); sub(/^[A-Z]+ ROLE /, "", role)
            if (role in there) next
        }
        { print }' "$dir/roles.sql" |
        docker exec -i -e "PGOPTIONS=$quiet" "$container" \
            psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d postgres -f - >/dev/null
    rm -f "$known"
    target_sql "$container" postgres "select rolname from pg_authid where rolcanlogin and rolpassword like 'md5%'" |
        sed "s/^/    cannot log in before it gets a new password (its old one is MD5): /"
}

# Moves preinstalled extensions to the schemas that they have in the old database.
move_extensions() {
    local container=$1 database=$2 file=$3 extension schema now
    while read -r extension schema <&3; do
        now=$(target_sql "$container" "$database" "select quote_ident(nspname) from pg_extension
            join pg_namespace n on n.oid = extnamespace where quote_ident(extname) = '${extension//\'/\'\'}'")
        if [ -z "$now" ] || [ "$now" = "$schema" ]; then continue; fi
        target_sql "$container" "$database" "create schema if not exists $schema; alter extension $extension set schema $schema"
        say "$database: the extension $extension is in the schema $schema, as in the old database"
    done 3<"$file"
}

# only_old_rights CONTAINER DATABASE ROLES_FILE: a dump records grants but not revocations. So revoke the stack's grants
# in the schema public from each API role that the old server had; the dump then restores the old grants.
only_old_rights() {
    local role kind sql=
    for role in anon authenticated service_role; do
        grep -qx "CREATE ROLE $role;" "$3" || continue
        sql+="revoke all on schema public from $role;"
        for kind in tables sequences functions; do
            sql+="alter default privileges for role postgres, supabase_admin in schema public revoke all on $kind from $role;"
        done
    done
    [ -z "$sql" ] || target_sql "$1" "$2" "$sql"
}

# contents_missing CONTAINER DATABASE LIST: prints the entries of LIST that the target lacks. Privileges are always
# included, and add to those of the stack.
contents_missing() {
    local there
    there=$(mktemp)
    target "$1" pg_dump -U postgres --schema-only -Fc -d "$2" </dev/null | target "$1" pg_restore --list >"$there"
    awk -v there="$there" '
        function object(line) { sub(/^[0-9]+; [0-9]+ [0-9]+ /, "", line); sub(/ [^ ]*$/, "", line); return line }
        BEGIN { while ((getline line < there) > 0) if (line ~ /^[0-9]/) has[object(line)] = 1 }
        /^[0-9]+; [0-9]+ [0-9]+ (ACL|DEFAULT ACL) / { print; next }
        /^[0-9]/ && object($0) in has { next }
        { print }' "$3"
    rm -f "$there"
}

# wanted FILE: filters a restore list on standard input, removing the entries in FILE and the pg_cron jobs. Jobs run as
# soon as they are restored, so start_jobs restores them after the cutover.
wanted() {
    awk -v file="$1" '
        BEGIN { while ((getline line < file) > 0) without[line] = 1 }
        { entry = $0; sub(/^[0-9]+; [0-9]+ [0-9]+ /, "", entry); sub(/ [^ ]*$/, "", entry) }
        entry in without || entry ~ /^(TABLE DATA|SEQUENCE SET) cron / { next }
        { print }'
}

# properties CONTAINER DATABASE FILE: restores the owner, settings and privileges of a database that already existed,
# except the setting in which old Supabase versions kept the JWT secret.
properties() {
    awk '/^[0-9]+; [0-9]+ [0-9]+ (DATABASE|DATABASE PROPERTIES|(ACL|COMMENT) - DATABASE) /' "$3.list" | target "$1" sh -c 'cat >/tmp/properties'
    target "$1" pg_restore -C -L /tmp/properties -f - <"$3.dump" | awk '/^(ALTER DATABASE|COMMENT ON DATABASE|GRANT|REVOKE) / && !/app\.settings\.jwt/' |
        docker exec -i -e "PGOPTIONS=$quiet" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$2" -f - >/dev/null
}

# webhooks_off CONTAINER DATABASE: Supabase's webhooks are triggers that call pg_net. Where it is missing, they would make every
# write to their tables fail.
webhooks_off() {
    docker exec -i -e "PGOPTIONS=$quiet" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$2" -f - <<'SQL' | sed "s/^/    $2: /"
select format('alter table %s disable trigger %I', tgrelid::regclass, tgname),
        format('select %L', format('the webhook %s of %s is switched off, since there is no pg_net', tgname, tgrelid::regclass))
    from pg_trigger t join pg_proc p on p.oid = tgfoid join pg_namespace n on n.oid = pronamespace
    where nspname = 'supabase_functions' and proname = 'http_request' and tgenabled <> 'D'
        and not exists (select from pg_extension where extname = 'pg_net')
\gexec
SQL
}

# restore_database CONTAINER DATABASE FILE: restores FILE.dump and its companion files.
restore_database() {
    local container=$1 database=$2 file=$3 there options=(-d postgres -C)
    there=$(target_sql "$container" postgres "select 1 from pg_database where datname = '${database//\'/\'\'}'")
    if [ -n "$there" ]; then
        move_extensions "$container" "$database" "$file.extensions"
        only_old_rights "$container" "$database" "${file%/*}/roles.sql"
        contents_missing "$container" "$database" "$file.list" | wanted "$file.without" | target "$container" sh -c 'cat >/tmp/contents'
        options=(-d "$database")
    else
        wanted "$file.without" <"$file.list" | target "$container" sh -c 'cat >/tmp/contents'
    fi
    docker exec -i -e "PGOPTIONS=$quiet" "$container" pg_restore -U postgres --role=$restorer --exit-on-error --no-tablespaces \
        --no-subscriptions -L /tmp/contents "${options[@]}" <"$file.dump"
    # For objects that have no owner in a dump, such as extensions.
    target_sql "$container" "$database" "reassign owned by $restorer to postgres"
    [ -z "$there" ] || properties "$container" "$database" "$file"
    if [ -z "$(target_sql "$container" "$database" "select 1 from pg_namespace where nspname = 'pgbouncer'")" ]; then
        # PgBouncer's lookup function, which the database would otherwise inherit from template1.
        target "$container" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$database" \
            -f /usr/local/share/gardenos/pooler.sql </dev/null
    fi
    webhooks_off "$container" "$database"
    target_sql "$container" "$database" analyze
    say "restored $database"
}

# start_jobs CONTAINER DIRECTORY: restores the pg_cron jobs, which starts them.
start_jobs() {
    local container=$1 dir=$2 n=0 database
    while IFS= read -r database <&4; do
        n=$((n + 1))
        awk '/^[0-9]+; [0-9]+ [0-9]+ (TABLE DATA|SEQUENCE SET) cron /' "$dir/$n.list" | target "$container" sh -c 'cat >/tmp/jobs'
        target "$container" test -s /tmp/jobs </dev/null || continue
        target_sql "$container" "$database" "truncate cron.job, cron.job_run_details"
        target "$container" pg_restore -U postgres --single-transaction -L /tmp/jobs -d "$database" <"$dir/$n.dump"
        say "$database: $(target_sql "$container" "$database" 'select count(*) from cron.job') jobs of pg_cron"
    done 4<"$dir/databases"
}

# restore_all CONTAINER DIRECTORY
restore_all() {
    local container=$1 dir=$2 n=0 database
    (cd "$dir" && sha256sum --quiet -c SHA256SUMS) || die "the dump in $dir is damaged"
    restore_roles "$container" "$dir"
    target_sql "$container" postgres "drop role if exists $restorer; create role $restorer superuser"
    while IFS= read -r database <&4; do
        n=$((n + 1))
        restore_database "$container" "$database" "$dir/$n"
    done 4<"$dir/databases"
    target_sql "$container" postgres "drop role $restorer"
}

# ---- comparison --------------------------------------------------------------------------------------------

# One statement per table and sequence, which returns its name, row count and checksum.
statements="select format('select %L, count(*), coalesce(sum((''x'' || substr(md5(t::text), 1, 16))::bit(64)::bigint::numeric), 0) from only %s t',
        'table ' || c.oid::regclass, c.oid::regclass)
    from pg_class c join pg_namespace n on n.oid = relnamespace
    where relkind = 'r' and relpersistence <> 't' and nspname !~ '^pg_' and nspname <> 'information_schema'
        and not exists (select from pg_depend d where d.classid = 'pg_class'::regclass and d.objid = c.oid and d.deptype = 'e')
    order by nspname, relname
\gexec
select format('select %L, last_value, is_called from %s', 'sequence ' || c.oid::regclass, c.oid::regclass)
    from pg_class c join pg_namespace n on n.oid = relnamespace
    where relkind = 'S' and relpersistence <> 't' and nspname !~ '^pg_' and nspname <> 'information_schema'
        and not exists (select from pg_depend d where d.classid = 'pg_class'::regclass and d.objid = c.oid and d.deptype = 'e')
    order by nspname, relname
\gexec
select 'large objects', count(*) from pg_largeobject_metadata;"

# contents_old, contents_new CONTAINER: print summaries that are equal if the data is equal.
contents_old() {
    local database
    local old_options="$old_options $text_options"
    while IFS= read -r database <&5; do
        printf 'database %s\n' "$database"
        old psql -XAtq -v ON_ERROR_STOP=1 -d "$database" -f - <<<"$statements"
    done 5< <(old_databases)
}

contents_new() {
    local database
    while IFS= read -r database <&5; do
        printf 'database %s\n' "$database"
        docker exec -i -e "PGOPTIONS=$text_options" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$database" -f - <<<"$statements"
    done 5<"$var/final/databases"
}

# ---- steps ---------------------------------------------------------------------------------------------------

start_scratch() {
    docker rm -fv "$scratch" >/dev/null 2>&1 || true
    docker run --detach --name "$scratch" --network none --cap-drop ALL --security-opt no-new-privileges \
        --shm-size 256m --entrypoint sleep "$image" infinity >/dev/null
    target "$scratch" sh -c 'mkdir -p /tmp/agent && cat >/tmp/agent/role-passwords.psql' <"$stack/runtime/postgres-1/role-passwords.psql"
    target "$scratch" initdb -D /var/lib/postgresql/data/scratch --encoding UTF8 --locale en_US.UTF-8 --auth trust >/dev/null </dev/null
    target "$scratch" pg_ctl -D /var/lib/postgresql/data/scratch -w -s -l /tmp/server.log start \
        -o '-c listen_addresses= -c wal_level=logical -c shared_preload_libraries=pg_stat_statements,pg_cron -c fsync=off -c cron.database_name='"$(setting POSTGRES_DB)" </dev/null
    docker exec -e GARDENOS_AGENT_DIR=/tmp/agent "$scratch" /usr/local/share/gardenos/post-bootstrap \
        'host=/var/run/postgresql user=postgres dbname=postgres' </dev/null
}

# Verifies the backup by restoring it into an isolated server.
step_backup() {
    dump_old "$var/backup"
    start_scratch
    # shellcheck disable=SC2064 # expand the name now
    trap "docker rm -fv $scratch >/dev/null 2>&1 || true" EXIT
    restore_all "$scratch" "$var/backup"
    say "the backup can be restored: $(tr '\n' ' ' <"$var/backup/databases")restored in a scratch instance"
}

# The marker records that the cluster contains data, so that a later run recreates the cluster instead of restoring over
# it.
step_restore() {
    local name
    name=$(leader_container) || die "the cluster has no leader"
    touch "$var/restore-began"
    sync "$var/restore-began"
    dump_old "$var/final"
    restore_all "$name" "$var/final"
    contents_old >"$var/contents"
    contents_new "$name" >"$var/contents.new"
    if ! cmp -s "$var/contents" "$var/contents.new"; then
        diff "$var/contents" "$var/contents.new" | head -n 20 >&2
        die "the data in the new database differs from the old database"
    fi
    say "identical in both databases: $(grep -c '^table' "$var/contents" || true) tables, $(awk -F '|' '/^table/ {rows += $2} END {print rows + 0}' "$var/contents") rows, $(grep -c '^sequence' "$var/contents" || true) sequences"
}

# unchanged: succeeds if the old database still matches the restored data.
unchanged() { [ -e "$var/contents" ] && cmp -s "$var/contents" <(contents_old); }

# hold: locks all tables of the old database against writes while heartbeat lines arrive. The locking sessions exit with
# this process, so no failure leaves the old database locked, or read-only after an incomplete cutover.
hold() {
    local database n=0 pipes=() dir
    dir=$(mktemp -d)
    # shellcheck disable=SC2064 # expand the name now
    trap "rm -rf $dir; open_unless_cut_over" EXIT
    while IFS= read -r database <&5; do
        n=$((n + 1))
        local pipe
        exec {pipe}> >(old psql -XAtq -v ON_ERROR_STOP=1 -d "$database" -f - >"$dir/$n" 2>&1)
        pipes+=("$pipe")
        cat >&"$pipe" <<'SQL'
begin;
set local lock_timeout = '20s';
do $$
declare name text;
begin
    for name in select c.oid::regclass from pg_class c join pg_namespace n on n.oid = relnamespace
        where relkind in ('r', 'p') and relpersistence <> 't' and nspname !~ '^pg_' and nspname <> 'information_schema' order by c.oid
    loop
        execute format('lock table only %s in share mode', name);
    end loop;
end
$$;
select 'held';
SQL
        for _ in $(seq 300); do
            ! grep -q . "$dir/$n" || break
            sleep 0.1
        done
        grep -qx held "$dir/$n" || die "cannot lock the tables of $database against writes: $(head -n 1 "$dir/$n")"
    done 5< <(old_databases)
    echo held
    while IFS= read -r -t 60 _; do :; done
}

# open_unless_cut_over: waits for a running cutover, with the locks held, and undoes it if it did not complete.
open_unless_cut_over() {
    exec 7>"$var/cutover.lock"
    flock -w 60 7 || return
    done_before cutover once || release_old
}

# locks_held: whether the sessions of hold have their locks, in every database.
locks_held() {
    [ "$(old_sql "${OLD_DATABASE:-postgres}" "select count(*) from pg_stat_activity
        where state = 'idle in transaction' and query like '%''held''%'")" = "$(old_databases | wc -l)" ]
}

# Makes the old database read-only, so that an application with the old address cannot write to it.
step_cutover() {
    # The lock is held until this process has recorded the step as done and exits.
    exec 7>"$var/cutover.lock"
    flock -w 60 7 || die "an earlier run is still making the old database writable"
    trap 'release_old || true' EXIT
    old_sql "${OLD_DATABASE:-postgres}" "alter system set default_transaction_read_only = on"
    old_sql "${OLD_DATABASE:-postgres}" "select pg_reload_conf()" >/dev/null
    until_true 10 "the old database is read-only" old_is_closed
    # Sessions that wait for a lock would write after its release. The sessions that hold the locks are idle.
    old_sql "${OLD_DATABASE:-postgres}" "select count(pg_terminate_backend(pid)) from pg_stat_activity
        where backend_type = 'client backend' and pid <> pg_backend_pid() and not (state = 'idle in transaction' and query like '%''held''%')" >/dev/null
    # If the deployment script has exited, the locks may have been released before the database became read-only.
    locks_held || die "the locks on the old database were lost before it became read-only; it is writable again, so repeat the command"
    # The jobs now fail in the old database.
    start_jobs "$(leader_container)" "$var/final"
    trap - EXIT
}

old_is_closed() { ! old_accepts_writes; }

# release_old: undoes the cutover in the old database.
release_old() {
    [ "$(old_sql "${OLD_DATABASE:-postgres}" "select count(*) from pg_file_settings where name = 'default_transaction_read_only' and sourcefile like '%postgresql.auto.conf'")" = 0 ] ||
        old_sql "${OLD_DATABASE:-postgres}" "alter system reset default_transaction_read_only" || return
    old_sql "${OLD_DATABASE:-postgres}" "select pg_reload_conf()" >/dev/null
}
