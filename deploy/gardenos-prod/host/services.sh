# shellcheck shell=bash
# Copies the settings of the old Supabase's services from their containers.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# SETTING=VARIABLE: ours, and that of the old container.
service_settings=(DISABLE_SIGNUP=GOTRUE_DISABLE_SIGNUP ENABLE_EMAIL_SIGNUP=GOTRUE_EXTERNAL_EMAIL_ENABLED
    ENABLE_EMAIL_AUTOCONFIRM=GOTRUE_MAILER_AUTOCONFIRM ENABLE_ANONYMOUS_USERS=GOTRUE_EXTERNAL_ANONYMOUS_USERS_ENABLED
    ENABLE_PHONE_SIGNUP=GOTRUE_EXTERNAL_PHONE_ENABLED SITE_URL=GOTRUE_SITE_URL ADDITIONAL_REDIRECT_URLS=GOTRUE_URI_ALLOW_LIST
    JWT_EXPIRY=GOTRUE_JWT_EXP PGRST_DB_SCHEMAS=PGRST_DB_SCHEMAS PGRST_DB_MAX_ROWS=PGRST_DB_MAX_ROWS
    PGRST_DB_EXTRA_SEARCH_PATH=PGRST_DB_EXTRA_SEARCH_PATH STORAGE_FILE_SIZE_LIMIT=FILE_SIZE_LIMIT)

declare -A old_value=()
read_old_services() {
    local service pair
    for service in storage rest auth; do
        while IFS= read -rd '' pair; do
            old_value[${pair%%=*}]=${pair#*=}
        done < <(docker container inspect -f '{{range .Config.Env}}{{.}}{{"\x00"}}{{end}}' "supabase-$service" 2>/dev/null)
    done
    # Auth's own default. That of the stack would let anyone claim an address.
    [ "${old_value[GOTRUE_DISABLE_SIGNUP]:-}" != false ] || : "${old_value[GOTRUE_MAILER_AUTOCONFIRM]:=false}"
}

old_names() { printf '%s\n' "${!old_value[@]}" | sort; }

# signups_undecided: for an application with users, sign-ups must be neither opened nor closed by accident.
signups_undecided() {
    local users
    [ "$WITHOUT_SUPABASE" = no ] && [ -z "$SIGN_UPS$(chosen DISABLE_SIGNUP)" ] || return 1
    read_old_services
    [ -e "$stack/auth.env" ] || [ -z "${old_value[GOTRUE_DISABLE_SIGNUP]:-}" ] || return 1
    users=$(old_rows auth.users) || { finding "cannot read whether the old databases have users" && return 1; }
    [ "$users" -gt 0 ]
}

# is_further NAME: whether this is a variable of Auth that has no setting, and that the stack does not determine.
is_further() {
    [[ " ${service_settings[*]} " != *"=$1 "* && $1 == GOTRUE_* && -n ${old_value[$1]} ]] &&
        [[ ! $1 =~ ^GOTRUE_(API_|DB_|JWT_|MAILER_URLPATHS_|RATE_LIMIT_HEADER|SMTP_(HOST|PORT|USER|PASS|ADMIN_EMAIL|SENDER_NAME)$|.*_REDIRECT_URI$) ]]
}

# auth_line NAME: prints the variable for auth.env. Fails for a value that Auth would not read back unchanged.
auth_line() {
    local value=${old_value[$1]}
    if [[ $value != *\'* && $value != *\\ ]]; then echo "$1='$value'"; else [[ $value != *[\"\\\$]* ]] && echo "$1=\"$value\""; fi
}

# copy_setting SETTING VARIABLE: prints a line for auth.env instead if the settings file cannot hold the value.
copy_setting() {
    local value=${old_value[$2]:-}
    [ -n "$value" ] || return 0
    if plain "$value"; then set_setting "$1" "$value"; elif [[ $2 == GOTRUE_* ]]; then auth_line "$2" || true; fi
}

# copy_service_settings FILE: fills the empty settings, and writes Auth's other variables to FILE, unless that exists.
copy_service_settings() {
    local pair name
    [ ! -e "$1" ] || return 0
    read_old_services
    [ "${#old_value[@]}" -gt 0 ] || return 0
    {
        for pair in "${service_settings[@]}"; do [ -n "$(setting "${pair%=*}")" ] || copy_setting "${pair%=*}" "${pair#*=}"; done
        # A name without a dot, such as Supabase's default supabase-mail, exists only in the old containers' network.
        if [ -z "$(setting SMTP_HOST)" ] && [[ ${old_value[GOTRUE_SMTP_HOST]:-} == *.* ]]; then
            for name in SMTP_{PORT,USER,PASS,ADMIN_EMAIL,SENDER_NAME,HOST}; do copy_setting "$name" "GOTRUE_$name"; done
        fi
        # Backends may check the issuer. It is only a name, so it need not be reachable.
        [ -z "${old_value[GOTRUE_JWT_ISSUER]:-}" ] || auth_line GOTRUE_JWT_ISSUER || true
        for name in $(old_names); do if is_further "$name"; then auth_line "$name" || true; fi; done
    } >"$1.new"
    mv "$1.new" "$1"
    say "copied the settings of the old Auth, REST and Storage to .env.production and auth.env"
}

# The variables that connect a service to the others, or to its files. The stack has its own values for them.
wiring='GOTRUE_(API_(HOST|PORT)|DB_DATABASE_URL|JWT_SECRET|SMTP_\w+|\w+_REDIRECT_URI)|API_EXTERNAL_URL'
wiring+='|PGRST_(DB_URI|DB_USE_LEGACY_GUCS|JWT_SECRET|APP_SETTINGS_JWT_EXP|(ADMIN_)?SERVER_(HOST|PORT))'
wiring+='|DB_(HOST|PORT|USER|PASSWORD|NAME|ENC_KEY)|(API|METRICS|AUTH)_JWT_SECRET|SECRET_KEY_BASE|(SUPABASE_)?(ANON|SERVICE|PUBLISHABLE|SECRET)_KEY'
wiring+='|DATABASE_URL|(POSTGREST|IMGPROXY|STORAGE_PUBLIC|SUPABASE|SUPABASE_PUBLIC|STUDIO_PG_META)_URL|STORAGE_BACKEND|FILE_STORAGE_BACKEND_PATH'
wiring+='|GLOBAL_S3_BUCKET|TENANT_ID|REGION|PG_META_(PORT|DB_(HOST|PORT|NAME|USER|PASSWORD)|CRYPTO_KEY)|CRYPTO_KEY|HOSTNAME|POSTGRES_\w+'

# is_kept NAME VALUE: whether the variable is copied or replaced, or has the same value in the Compose file. The value
# may be a secret, so it stays off command lines.
is_kept() {
    [[ -z ${2#'[]'} || $1 =~ ^($wiring|GOTRUE_JWT_ISSUER)$ || " ${service_settings[*]} " == *"=$1 "* ]] ||
        { [ -n "${old_value[$1]:-}" ] && is_further "$1"; } ||
        [[ $(<"$here/../docker-compose.yml") =~ $'\n'"      $1: "("$2"|\""$2"\")$'\n' ]]
}

# dropped_settings: prints a line for each old service that loses settings. Values are not shown, because they may be secrets.
dropped_settings() {
    local name image pair names format='{{range .Config.Env}}{{.}}{{"\x00"}}{{end}}'
    for name in supabase-{auth,rest,storage,imgproxy,meta,studio} realtime-dev.supabase-realtime; do
        image=$(docker container inspect -f '{{.Image}}' "$name" 2>/dev/null) || continue
        names=''
        while IFS= read -rd '' pair; do
            is_kept "${pair%%=*}" "${pair#*=}" || names+="${names:+, }${pair%%=*}"
        done < <(comm -z -23 <(docker container inspect -f "$format" "$name" | sort -z) <(docker image inspect -f "$format" "$image" | sort -z))
        [ -z "$names" ] || echo "these settings of $name are not copied; set those that you need in docker-compose.override.yml: $names"
    done
}
