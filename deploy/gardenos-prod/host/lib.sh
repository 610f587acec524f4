# shellcheck shell=bash
# Shared functions of the deployment steps: messages, the old database, the state file. Sourced, or sent to the host
# before check.sh. Options are passed as variables; see ../../deploy-gardenos-prod-to-hetzner.sh.
# shellcheck disable=SC2034 # used by the scripts that source this file

base=/opt/gardenos
stack=$base/deploy/gardenos-prod
settings=$stack/.env.production
# Dumps and the state file. Only root has access, because dumps contain user data and password hashes.
var=/var/lib/gardenos
state=$var/state

say() { printf '    %s\n' "$*"; }

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

# As in scripts/lib.sh: quotation marks around a value are not part of it.
setting() { sed -n "s/^$1=//p" "$settings" | sed -n "1{s/^\([\"']\)\(.*\)\1\$/\2/;p}"; }

# chosen KEY: prints the value from the host's settings or, before the first run, from --settings.
chosen() {
    if [ -r "$settings" ]; then setting "$1"; else tr ' ' '\n' <<<"${CHOSEN:-}" | sed -n "s/^$1=//p" | head -n 1; fi
}

# Whether a port is in use, and whether a container of this stack uses it.
taken() { ss -Hltn "sport = :$1" | grep -q .; }
ours() { command -v docker >/dev/null && [ -n "$(docker ps -q --filter name=gardenos- --filter "publish=$1" 2>/dev/null)" ]; }

# until_true SECONDS WHAT COMMAND...: waits for the command to succeed.
until_true() {
    local limit=$1 what=$2 begin=$SECONDS
    shift 2
    until "$@" >/dev/null 2>&1; do
        [ $((SECONDS - begin)) -lt "$limit" ] || die "timed out after $limit s; expected: $what"
        sleep 1
    done
    say "$what: after $((SECONDS - begin)) s"
}

# ---- the old database ------------------------------------------------------------------------------------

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

# Any other search_path would let the owner of a schema replace operators and functions, and run code as the superuser.
safe_path='-c search_path=pg_catalog,pg_temp'
# Rows must look the same on both sides when they are compared as text.
text_options="-c datestyle=ISO -c timezone=UTC -c extra_float_digits=1 -c bytea_output=hex -c intervalstyle=postgres -c client_encoding=UTF8 -c lc_monetary=C -c jit=off -c row_security=off -c statement_timeout=0"
old_options="$safe_path -c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0"

# old_sql DATABASE STATEMENT
old_sql() { old psql -XAtq -v ON_ERROR_STOP=1 -d "$1" -c "$2" </dev/null; }

# old_databases: prints the database names, one per line.
old_databases() { old_sql "${OLD_DATABASE:-postgres}" "select datname from pg_database where datallowconn and not datistemplate order by 1"; }

# missing_extensions NAMES: prints the extensions of the old databases that are neither in NAMES nor in --leave-out.
missing_extensions() {
    local database
    while IFS= read -r database <&6; do
        old_sql "$database" 'select extname from pg_extension'
    done 6< <(old_databases) | sort -u | grep -vxFf <(tr -s ' ,' '\n' <<<"$1 ${LEAVE_OUT:-}") | paste -sd , || true
}

about_extensions() {
    local omitted
    # Misspelt names are not repeated.
    omitted=$(LEAVE_OUT='' missing_extensions '' | tr , '\n' | grep -xFf <(tr , '\n' <<<"${LEAVE_OUT:-}") | paste -sd , || true)
    printf 'the old databases use extensions that the new servers do not have: %s. To omit them and their data (such as the secrets of the vault), add --leave-out %s' "$1" "${omitted:+$omitted,}$1"
}

# old_rows TABLE: prints the number of rows in the tables of this name in all old databases.
old_rows() {
    local database
    while IFS= read -r database <&6; do
        [ "$(old_sql "$database" "select to_regclass('$1') is not null")" != t ] || old_sql "$database" "select count(*) from $1"
    done 6< <(old_databases) | awk '{n += $1} END {print n + 0}'
}

# old_auth NAME: prints the variable GOTRUE_NAME of the old Auth's container, or nothing.
old_auth() { docker container inspect -f '{{range .Config.Env}}{{println .}}{{end}}' supabase-auth 2>/dev/null | sed -n "s/^GOTRUE_$1=//p" || true; }

# signups_undecided: by default anyone can sign up, which must not happen by accident to an application with users.
signups_undecided() {
    [ "$WITHOUT_SUPABASE" = no ] && [ -z "$SIGN_UPS$(chosen DISABLE_SIGNUP)$([ -e "$settings" ] || old_auth DISABLE_SIGNUP)" ] && [ "$(old_rows auth.users)" -gt 0 ]
}

# old_accepts_writes: checks that the old database is writable, without writing.
old_accepts_writes() {
    [ "$(old_sql "${OLD_DATABASE:-postgres}" "select not pg_is_in_recovery() and not current_setting('transaction_read_only')::bool")" = t ]
}

# ---- the state file: STEP KEY TIME, one line for each step that is done -----------------------------------

done_before() { [ -e "$state" ] && awk -v step="$1" -v key="$2" '$1 == step && $2 == key {found = 1} END {exit !found}' "$state"; }

# moving: whether an old database is still to be moved.
moving() { [ "$WITHOUT_OLD" = no ] && ! done_before cutover once; }

# in_use: whether applications may have written to the new cluster. Without an old database, there is no cutover.
in_use() { done_before cutover once || { [ ! -e "$var/restore-began" ] && grep -qs '^backups ' "$state"; }; }

# staged: whether the deployment has created the cluster, and has not yet handed it over to applications.
staged() { [ -e "$var/staged" ] && ! in_use; }

forget() {
    [ -e "$state" ] || return 0
    local step new
    new=$(mktemp "$state.XXXXXX")
    cp "$state" "$new"
    for step in "$@"; do sed -i "/^$step /d" "$new"; done
    mv "$new" "$state"
}

remember() {
    forget "$1"
    printf '%s %s %s\n' "$1" "$2" "$(date -u +%FT%TZ)" >>"$state"
    sync "$state"
}
