# shellcheck shell=bash
# Queries the old database. Sourced by `deploy` and by scripts/upgrade-major.
# shellcheck disable=SC2034,SC2154 # shared with the scripts that source this file

# old COMMAND...: runs a PostgreSQL client against the old server as a superuser. `cd /` is needed because postgres
# cannot read root's directory. Commands that need no input must not consume standard input.
old() {
    if [ -n "${OLD_CONTAINER:-}" ]; then
        docker exec -i -e "PGUSER=${OLD_USER:-postgres}" -e "PGOPTIONS=$old_options" "$OLD_CONTAINER" "$@"
    else
        (cd / && exec runuser -u postgres -- env "PGUSER=${OLD_USER:-postgres}" "PGPORT=${OLD_PORT:-5432}" \
            "PGOPTIONS=$old_options" "$@")
    fi
}

# Rows must look the same on both sides when they are compared as text.
text_options="-c datestyle=ISO -c timezone=UTC -c extra_float_digits=1 -c bytea_output=hex -c intervalstyle=postgres -c client_encoding=UTF8 -c lc_monetary=C -c jit=off -c row_security=off -c statement_timeout=0"
old_options="$safe_path -c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0"

# old_sql DATABASE STATEMENT
old_sql() { old psql -XAtq -v ON_ERROR_STOP=1 -d "$1" -c "$2" </dev/null; }

# old_admin STATEMENT: for statements about the whole server. The cutover closes the database postgres too.
old_admin() { old_sql "$([ -e "$var/closed-databases" ] && echo template1 || echo postgres)" "$1"; }

# old_databases: prints the names of the databases to move, one per line. _supabase belongs to analytics and Supavisor.
old_databases() {
    local except=''
    [[ ,${LEAVE_OUT:-}, != *,_supabase,* ]] || except=_supabase
    old_admin "select datname from pg_database where datallowconn and not datistemplate and datname <> '$except' order by 1"
}

# each_old_database COMMAND ARGUMENT: runs COMMAND DATABASE ARGUMENT for each of old_databases, up to the first failure.
each_old_database() {
    local database databases
    databases=$(old_databases) || return
    while IFS= read -r database <&6; do
        [ -z "$database" ] || "$1" "$database" "$2" || return
    done 6<<<"$databases"
}

# missing_extensions NAMES: prints the extensions of the old databases that are neither in NAMES nor in --leave-out.
missing_extensions() {
    local used
    used=$(each_old_database old_sql 'select extname from pg_extension') || return
    printf %s "$used" | sort -u | grep -vxFf <(tr -s ' ,' '\n' <<<"$1 ${LEAVE_OUT:-}") | paste -sd , || true
}

about_extensions() {
    local omitted
    # Misspelt names are not repeated.
    omitted=$({ LEAVE_OUT='' missing_extensions '' && echo _supabase; } | tr , '\n' | grep -xFf <(tr , '\n' <<<"${LEAVE_OUT:-}") | paste -sd , || true)
    printf 'the old databases use extensions that the new servers do not have: %s. To omit them and their data (such as the secrets of the vault), add --leave-out %s' "$1" "${omitted:+$omitted,}$1"
    about_pigsty "$1"
}

# old_rows TABLE: prints the number of rows in the tables of this name in all old databases.
old_rows() {
    local counts
    counts=$(each_old_database old_rows_in "$1") || return
    awk '{n += $1} END {print n + 0}' <<<"$counts"
}

# old_rows_in DATABASE TABLE: prints nothing if there is no such table.
old_rows_in() {
    local exists
    exists=$(old_sql "$1" "select to_regclass('$2') is not null") || return
    [ "$exists" = f ] || old_sql "$1" "select count(*) from $2"
}

# old_accepts_writes: checks that the old database is writable, without writing.
old_accepts_writes() {
    [ "$(old_sql postgres "select not pg_is_in_recovery() and not current_setting('transaction_read_only')::bool")" = t ]
}
