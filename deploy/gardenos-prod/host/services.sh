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
    [ "$WITHOUT_SUPABASE" = no ] && [ -z "$SIGN_UPS$(chosen DISABLE_SIGNUP)" ] || return 1
    read_old_services
    { [ -e "$stack/auth.env" ] || [ -z "${old_value[GOTRUE_DISABLE_SIGNUP]:-}" ]; } && [ "$(old_rows auth.users)" -gt 0 ]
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
        for name in $(old_names); do if is_further "$name"; then auth_line "$name" || true; fi; done
    } >"$1.new"
    mv "$1.new" "$1"
    say "copied the settings of the old Auth, REST and Storage to .env.production and auth.env"
}
