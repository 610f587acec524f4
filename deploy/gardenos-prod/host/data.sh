# shellcheck shell=bash
# The data's way: out of the old database, into a scratch instance to see that it can be done, into the cluster.
# Sourced by `step`. A target is a container with a server that listens at /var/run/postgresql.
# shellcheck disable=SC2154 # from lib.sh and step

scratch=gardenos-scratch

# target CONTAINER COMMAND...: there, with our standard input.
target() { docker exec -i "$@"; }
# Statements with hashes of passwords must not reach a log, even if they fail.
quiet="-c log_statement=none -c log_min_duration_statement=-1 -c log_min_error_statement=panic -c client_min_messages=warning"
target_sql() { docker exec -e "PGOPTIONS=$quiet" "$1" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$2" -c "$3" </dev/null; }

# ---- out of the old database -----------------------------------------------------------------------------

# entries_of DATABASE EXTENSIONS: what a list of a dump has of these extensions (separated by commas): themselves, rows of
# their tables, rights on what is theirs, and views that use any of it, as the vault's decrypted_secrets does.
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

# dump_old DIRECTORY: every database and the roles; complete, or not there at all.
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
        grep -q '^;     Dumped from database version' "$new/$n.list" || die "the dump of $database has no list of contents"
        say "dumped $database: $(du -h "$new/$n.dump" | cut -f 1), $(grep -c '^[0-9]' "$new/$n.list") entries"
    done 3<"$new/databases"
    n=0
    while IFS= read -r database <&3; do
        n=$((n + 1))
        # Where extensions are: what uses them names the schema.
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

# ---- into a target -----------------------------------------------------------------------------------------

# Whatever `postgres` makes in the schema public can be read and written through the API: that is how Supabase has it. A table
# of an old database that was for its owner alone would be open to the world then, so somebody else makes it.
restorer=gardenos_restorer

# Roles that the target has stay as they are there: their passwords are the stack's. Others come with theirs.
# The roles of the API keep their time limits and what they tell PostgREST, except the old secret: pgrst.db_pre_request may be what
# keeps strangers out.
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

# An extension that both have goes where the old database has it.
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

# only_old_rights CONTAINER DATABASE ROLES_FILE: a dump grants rights, and does not say which ones somebody has revoked. So each role
# of the API that the old server had loses what the stack has given it in the schema public, and the dump gives back what it had.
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

# contents_missing CONTAINER DATABASE LIST: the lines of LIST whose object the target does not have yet. Rights are
# set all the same: they add to those of the stack.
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

# wanted FILE: of a list on standard input, what is restored: all but the lines that FILE names, and the jobs of pg_cron.
# These begin to run as soon as they are there; start_jobs brings them when the old database has stopped to run them.
wanted() {
    awk -v file="$1" '
        BEGIN { while ((getline line < file) > 0) without[line] = 1 }
        { entry = $0; sub(/^[0-9]+; [0-9]+ [0-9]+ /, "", entry); sub(/ [^ ]*$/, "", entry) }
        entry in without || entry ~ /^(TABLE DATA|SEQUENCE SET) cron / { next }
        { print }'
}

# properties CONTAINER DATABASE FILE: owner, settings and rights of a database that was there before its restore. The
# secret that Supabase once kept in a setting is not the one of this stack.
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

# restore_database CONTAINER DATABASE FILE: FILE.dump and what is beside it.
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
    # What has no owner in a dump, as extensions.
    target_sql "$container" "$database" "reassign owned by $restorer to postgres"
    [ -z "$there" ] || properties "$container" "$database" "$file"
    if [ -z "$(target_sql "$container" "$database" "select 1 from pg_namespace where nspname = 'pgbouncer'")" ]; then
        # What template1 would have given it: PgBouncer's look-up.
        target "$container" psql -U postgres -XAtq -v ON_ERROR_STOP=1 -d "$database" \
            -f /usr/local/share/gardenos/pooler.sql </dev/null
    fi
    webhooks_off "$container" "$database"
    target_sql "$container" "$database" analyze
    say "restored $database"
}

# start_jobs CONTAINER DIRECTORY: the jobs of pg_cron, which run from now on.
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

# ---- the same on both sides? -------------------------------------------------------------------------------

# One statement for each table and sequence: its name, how many rows, a sum over their text.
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

# contents_old, contents_new CONTAINER: the same lines when the same is in both.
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

# A backup that was never restored is a hope: so it is, into a server that nobody else sees.
step_backup() {
    dump_old "$var/backup"
    start_scratch
    # shellcheck disable=SC2064 # the name of now
    trap "docker rm -fv $scratch >/dev/null 2>&1 || true" EXIT
    restore_all "$scratch" "$var/backup"
    say "the backup can be restored: $(tr '\n' ' ' <"$var/backup/databases")came up in a scratch instance"
}

# Everything between the lock on the old tables and its end is one restore: the marker says that the cluster holds
# something, so that a later run makes the cluster anew rather than restore on top.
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
        die "the new database does not have what the old one has"
    fi
    say "the same in both: $(grep -c '^table' "$var/contents" || true) tables, $(awk -F '|' '/^table/ {rows += $2} END {print rows + 0}' "$var/contents") rows, $(grep -c '^sequence' "$var/contents" || true) sequences"
}

# unchanged: whether the old database still has what was restored.
unchanged() { [ -e "$var/contents" ] && cmp -s "$var/contents" <(contents_old); }

# hold: keeps every table of the old database from being written to (readers go on) while somebody sends a line
# now and then. The locks belong to sessions whose input ends with this process, however it ends: no accident
# leaves the old database locked, nor closed by a cutover that did not end.
hold() {
    local database n=0 pipes=() dir
    dir=$(mktemp -d)
    # shellcheck disable=SC2064 # the name of now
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

# open_unless_cut_over: a cutover that is at work ends first, one way or the other; the locks last until then.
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

# From now on the new one is the one: a program that was not told can still read from the old one, no more.
step_cutover() {
    # Kept until this process ends, after it has noted that the step is done.
    exec 7>"$var/cutover.lock"
    flock -w 60 7 || die "an earlier run still opens the old database"
    trap 'release_old || true' EXIT
    old_sql "${OLD_DATABASE:-postgres}" "alter system set default_transaction_read_only = on"
    old_sql "${OLD_DATABASE:-postgres}" "select pg_reload_conf()" >/dev/null
    until_true 10 "the old database answers reads only" old_is_closed
    # Who waits for a lock would write when it is gone. Those who hold the locks wait for our next line.
    old_sql "${OLD_DATABASE:-postgres}" "select count(pg_terminate_backend(pid)) from pg_stat_activity
        where backend_type = 'client backend' and pid <> pg_backend_pid() and not (state = 'idle in transaction' and query like '%''held''%')" >/dev/null
    # If the operator's program ended meanwhile, so did the locks, perhaps before writes were refused.
    locks_held || die "the locks on the old database did not last until it was closed: it is open again, run this again"
    # In the old one they fail from now on.
    start_jobs "$(leader_container)" "$var/final"
    trap - EXIT
}

old_is_closed() { ! old_accepts_writes; }

# release_old: the old database is as it was before the cutover.
release_old() {
    [ "$(old_sql "${OLD_DATABASE:-postgres}" "select count(*) from pg_file_settings where name = 'default_transaction_read_only' and sourcefile like '%postgresql.auto.conf'")" = 0 ] ||
        old_sql "${OLD_DATABASE:-postgres}" "alter system reset default_transaction_read_only" || return
    old_sql "${OLD_DATABASE:-postgres}" "select pg_reload_conf()" >/dev/null
}
