# shellcheck shell=bash
# Lists what stops working with the move, or must be changed, before anything is done.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# database_changes: lines that begin with a tab are details, which only the file has.
database_changes() {
    local names
    in_old_databases jobs extensions failing changes || die "cannot read what the move changes in the old databases"
    names=$(old_databases) || die "the old databases cannot be listed"
    queries locales | old_facts postgres -v "own=$(setting_or POSTGRES_DB postgres)" -v "names=$names"
    old_settings other-settings
    [[ ,$LEAVE_OUT, != *,_supabase,* ]] || echo "the database _supabase (analytics and Supavisor) is not moved"
    old_admin "select 'these roles cannot log in until they get a new password, because the old one is MD5: ' || string_agg(quote_ident(rolname), ', ' order by rolname)
            from pg_authid where rolcanlogin and rolpassword like 'md5%' having count(*) > 0
        union all select format('the database %1\$I is not moved. To move it, first run ALTER DATABASE %1\$I IS_TEMPLATE false ALLOW_CONNECTIONS true', datname)
            from pg_database where (datistemplate or not datallowconn) and datname not in ('template0', 'template1')
        union all select format('the tablespace %I is not moved, only its contents', spcname) from pg_tablespace where spcname !~ '^pg_'
        union all select 'REST accepts an update or delete without a filter, because safeupdate is not available' from pg_db_role_setting where setconfig::text ~ 'safeupdate'"
}

address_changes() {
    echo "the old server refuses all connections to the databases that are moved. Clients need port $(setting_or DATABASE_PORT 5000) and TLS; postgres and Supabase's roles get the passwords in .env.production"
    [ "$(setting_or BIND_DATABASE 127.0.0.1)" != 127.0.0.1 ] || echo "that port is closed to other hosts and to containers: set BIND_DATABASE if an application there connects directly"
    [ "$WITHOUT_SUPABASE" = no ] || return 0
    echo "applications need Supabase's new URL, $(public_url)"
    if ! profile tls; then
        echo "your own web server must forward that URL to the gateway (docs/gardenos/public-address.md)"
    elif [ "$(public_certificate)" = own ]; then
        echo "browsers and hosted applications do not trust its certificate: set PUBLIC_HOST to a name in public DNS"
    fi
    if [ -z "$(setting JWT_SECRET)" ] || [ "$(setting JWT_SECRET)" != "${old_value[GOTRUE_JWT_SECRET]:-}" ]; then
        echo "applications need new API keys, and users sign in again, unless JWT_SECRET, ANON_KEY and SERVICE_ROLE_KEY have the old values"
    fi
}

auth_changes() {
    local name
    [ -z "$SIGN_UPS" ] || echo "sign-ups are $SIGN_UPS (--sign-ups open|closed)"
    if [ -z "$(setting SMTP_HOST)" ]; then
        echo "no mail is sent, so passwords cannot be reset$([ "$(setting ENABLE_EMAIL_AUTOCONFIRM)" != false ] || echo ' and new users cannot log in'): set SMTP_HOST"
    fi
    [[ " ${!old_value[*]}" == *' GOTRUE_'* ]] || echo "there is no container supabase-auth, so logins by other providers are not copied: set them in auth.env"
    for name in $(old_names); do
        if [[ $name =~ ^GOTRUE_EXTERNAL_(.*)_CLIENT_ID$ && ${old_value[${name%CLIENT_ID}ENABLED]:-} == true ]]; then
            echo "the login with ${BASH_REMATCH[1],,} fails until you register $(public_url)/auth/v1/callback there"
        elif [[ $name == GOTRUE_* ]] && ! auth_line "$name" >/dev/null; then
            echo "$name is not copied, because of its quotation marks: set it in docker-compose.override.yml"
        elif is_further "$name" && [[ ${old_value[$name]} =~ ^https?://([^./]+(/|$)|host\.docker\.internal|.*/functions/v1/) ]]; then
            echo "$name names a service of the old Supabase, which the new Auth cannot reach: change it in auth.env"
        fi
    done
}

# missing_services: what the old Supabase has, and the stack does not. `main` is Supabase's router of Edge Functions.
missing_services() {
    local pair dir names keys=${old_value[GOTRUE_JWT_KEYS]:-}
    if dir=$(docker container inspect -f '{{range .Mounts}}{{println .Destination .Source}}{{end}}' supabase-edge-functions 2>/dev/null); then
        dir=$(sed -n 's|^[^ ]*/deno/functions ||p' <<<"$dir")
        names=$([ ! -d "$dir" ] || find "$dir" -mindepth 1 -maxdepth 1 -type d ! -name main ! -name '[._]*' -printf '%f\n' | sort | awk '
            NR <= 8 { printf "%s%s", NR == 1 ? ": " : ", ", $0 } END { if (NR > 8) printf " and %d more", NR - 8 }')
        echo "the stack has no Edge Functions, so calls of /functions/v1 fail, also those of webhooks and jobs$names"
    fi
    [ -z "${keys#'[]'}" ] ||
        echo "the old Auth's signing keys (GOTRUE_JWT_KEYS) are not moved. The stack signs only with JWT_SECRET, so it rejects the tokens that they have signed, and a backend that verifies with Auth's public keys rejects all users"
    for pair in 'pooler=Supavisor; the profile pgbouncer provides a pooler' 'analytics=analytics, so Studio shows no logs'; do
        ! docker container inspect "supabase-${pair%%=*}" >/dev/null 2>&1 || echo "the stack has no ${pair#*=}"
    done
}

service_changes() {
    local pair value
    for pair in "${service_settings[@]}"; do
        value=$(setting "${pair%=*}")
        [ "${old_value[${pair#*=}]:-$value}" = "$value" ] || echo "${pair%=*} is '$value', and the old service has '${old_value[${pair#*=}]}'"
    done
    dropped_settings
    missing_services
    [ "$OLD_FILES" != none ] || echo "uploaded files are not copied (--old-files none)"
}

# check_new_users: only an operator who has read the list may continue if sign-ups would fail. A rehearsal tries one.
check_new_users() {
    local found
    case $ASK,$MODE in yes,* | *,rehearse | *,dry-run) return ;; esac
    found=$(in_old_databases jobs extensions failing sign-ups) || die "cannot read the triggers on Auth's tables"
    found=$(grep -vxFf <(cat "$here/../accepted-differences" "$stack/accepted-differences" 2>/dev/null) <<<"$found" | sed -n 's/^./    &/p') || true
    [ -z "$found" ] || die "sign-ups would fail after the move, because these triggers use something that is not moved:
$found
Change their functions or disable them in the old database. To continue regardless, run this on a terminal without --yes,
or add those lines, without indentation, to deploy/gardenos-prod/accepted-differences in your clone"
}

# list_changes: fails if the move must not continue. It works on a copy of the settings, as the step `settings` will leave them.
list_changes() {
    local database installed=$settings details=${received%/*}/gardenos-changes.txt
    local settings=$received/preview
    {
        if [ -e "$installed" ]; then cp "$installed" "$settings"; else first_settings "$received/settings"; fi
        [ -e "$stack/auth.env" ] || copy_service_settings "$received/preview-auth"
        public_ports
        if [ -z "$(setting POSTGRES_DB)" ]; then
            database=$(application_database </dev/null)
            set_setting POSTGRES_DB "$database"
        fi
    } >/dev/null
    read_old_services
    echo "==> with the move, the following stops working or must be changed:"
    {
        database_changes
        address_changes
        if [ "$WITHOUT_SUPABASE" = no ]; then
            auth_changes
            service_changes
        fi
    } >"$received/changes"
    sed '/^\t/d; s/^/    - /' "$received/changes"
    # A dry run creates no directory. Unlike a redirection, mv follows no link that another user has left there.
    mv -T "$received/changes" "$details"
    about_pigsty "${LEAVE_OUT:-}" | awk 'NF {print "    " $0}'
    echo "    the complete list is in $details on the server"
    check_dependents
    check_new_users
}
