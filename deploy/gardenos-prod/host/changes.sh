# shellcheck shell=bash
# Lists what stops working with the move, or must be changed, before anything is done.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

database_changes() {
    in_old_databases jobs extensions failing changes
    old_admin "select format('the database %I has the locale %s; the stack''s en_US.UTF-8 can change the sort order', datname, datcollate)
        from pg_database where not datistemplate and datcollate !~* '^en_US.utf-?8'"
    old_settings other-settings
    [[ ,$LEAVE_OUT, != *,_supabase,* ]] || echo "the database _supabase (analytics and Supavisor) is not moved"
    old_admin "select format('the role %I cannot log in until it gets a new password: its old one is MD5', rolname) from pg_authid where rolcanlogin and rolpassword like 'md5%'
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
        elif [[ $name =~ ^(GOTRUE_JWT_KEYS|PGRST_DB_(PRE_REQUEST|AGGREGATES_ENABLED))$ && -n ${old_value[$name]#'[]'} ]]; then
            echo "$name is not copied: set it in docker-compose.override.yml"
        fi
    done
}

service_changes() {
    local pair value
    for pair in "${service_settings[@]}"; do
        value=$(setting "${pair%=*}")
        [ "${old_value[${pair#*=}]:-$value}" = "$value" ] || echo "${pair%=*} is '$value', and the old service has '${old_value[${pair#*=}]}'"
    done
    for pair in 'edge-functions=Edge Functions (/functions/v1)' 'pooler=Supavisor; the profile pgbouncer provides a pooler' 'analytics=analytics, so Studio shows no logs'; do
        ! docker container inspect "supabase-${pair%%=*}" >/dev/null 2>&1 || echo "the stack has no ${pair#*=}"
    done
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
    local installed=$settings
    local settings=$received/preview
    {
        if [ -e "$installed" ]; then cp "$installed" "$settings"; else first_settings "$received/settings"; fi
        [ -e "$stack/auth.env" ] || copy_service_settings "$received/preview-auth"
        public_ports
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
    } | sed 's/^/    - /'
    check_dependents
    check_new_users
}
