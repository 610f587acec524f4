# shellcheck shell=bash
# Signs and checks the JSON web tokens that are the API keys. Sourced after lib.sh.

base64url() { openssl base64 -A | tr '+/' '-_' | tr -d '='; }

# hmac: HMAC-SHA-256 of standard input with JWT_SECRET (RFC 2104), without the key on a command line.
hmac() {
    local key inner
    key=$(setting JWT_SECRET | od -An -v -tx1 | tr -d ' \n')
    [ "${#key}" -le 128 ] || key=$(unhex "$key" | openssl dgst -sha256 -r | cut -d ' ' -f 1)
    while [ "${#key}" -lt 128 ]; do key+=00; done
    inner=$( (unhex "$(pad "$key" 54)" && cat) | openssl dgst -sha256 -r | cut -d ' ' -f 1)
    (unhex "$(pad "$key" 92)" && unhex "$inner") | openssl dgst -sha256 -binary
}

# pad HEX BYTE: every byte of HEX, exclusive-or BYTE.
pad() {
    local i
    for ((i = 0; i < ${#1}; i += 2)); do printf '%02x' $((0x${1:i:2} ^ $2)); done
}

unhex() {
    local i
    for ((i = 0; i < ${#1}; i += 2)); do printf '%b' "\\x${1:i:2}"; done
}

# token_part TOKEN NUMBER: prints the header (1) or claims (2) as JSON without spaces. Undefined for an invalid token.
token_part() {
    { cut -d . -f "$2" <<<"$1" | tr '_-' '/+' | sed 's/$/==/' | base64 -d 2>/dev/null || true; } | tr -dc '[:graph:]'
}

# check_api_keys: keys that were brought from an old Supabase may be swapped, or come without their secret.
check_api_keys() {
    local key value
    [[ $(token_part "$(setting ANON_KEY)" 2) != *'"role":"service_role"'* ]] ||
        die "ANON_KEY has the role service_role, so every browser could read and change all rows: expected the key of the role anon"
    [[ $(setting SUPABASE_SECRET_KEY) != sb_publishable_* ]] ||
        die "SUPABASE_SECRET_KEY is a publishable key, so every browser could read and change all rows: expected sb_secret_…"
    for key in ANON_KEY SERVICE_ROLE_KEY; do
        value=$(setting "$key")
        [[ $(token_part "$value" 1) == *'"HS256"'* ]] || continue
        [ "${value##*.}" = "$(printf '%s' "${value%.*}" | hmac | base64url)" ] ||
            die "$key is not signed with JWT_SECRET: set the secret that belongs to it, or empty the key and run scripts/prepare"
        if [[ $(token_part "$value" 2) =~ \"exp\":([0-9]+) ]] && [ "${BASH_REMATCH[1]}" -lt "$(date +%s)" ]; then
            echo "warning: $key has expired, so the services refuse it: empty it and run scripts/prepare" >&2
        fi
    done
}
