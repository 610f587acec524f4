# shellcheck shell=bash
# Moves what a dump leaves out or cannot read: the queues of pgmq, and the secrets of the vault. Sourced by data.sh.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources
# shellcheck source=deploy/gardenos-prod/scripts/extensions.sh
source "$(dirname "${BASH_SOURCE[0]}")/../scripts/extensions.sh"

# moved_with EXTENSION: prints the old databases from which it is moved.
moved_with() {
    [[ ,${LEAVE_OUT:-}, != *,$1,* ]] || return 0
    each_old_database old_sql "select current_database() from pg_extension where extname = '$1'"
}

# about_pigsty EXTENSIONS: if they include pg_net or the vault, prints how to get these, on further lines of a message.
about_pigsty() {
    [[ ,$1, =~ ,(pg_net|supabase_vault), ]] || return 0
    printf '\n%s' "Pigsty, a third party, packages pg_net, and the vault from version 0.3 on. To build the image with its packages, fill in these settings (docs/gardenos/parts.md):" \
        '    BUILD_ARGUMENTS=PIGSTY=yes' '    CUSTOM_EXTENSIONS=pg_net,supabase_vault'
}

# old_vault_key: prints the old vault's root key, by the program from which the old server has it.
old_vault_key() {
    local program
    program=$(old_admin 'show vault.getkey_script') && old sh -c "$program" </dev/null | grep -xE '[0-9A-Fa-f]{64}'
}

# extension_obstacles: prints each reason why an extension's data cannot be moved.
extension_obstacles() {
    local databases
    in_old_databases extension-tables extension-obstacles || echo "cannot read the extensions of the old databases"
    databases=$(moved_with supabase_vault) || { echo "cannot read whether the old databases have a vault" && return; }
    [ -z "$databases" ] || old_vault_key >/dev/null 2>&1 ||
        echo "the old server does not provide the vault's root key with vault.getkey_script. To omit the vault and its secrets, add --leave-out supabase_vault"
}

# keep_vault_key: the secrets are moved as they are encrypted.
keep_vault_key() {
    local databases key
    databases=$(moved_with supabase_vault) || die "cannot read whether the old databases have a vault"
    [ -n "$databases" ] || return 0
    key=$(old_vault_key) || die "cannot read the root key of the old vault"
    [ "$key" = "$(setting VAULT_ROOT_KEY)" ] || { set_setting VAULT_ROOT_KEY "$key" && say "VAULT_ROOT_KEY is now that of the old vault"; }
}

# dump_queues DATABASE SNAPSHOT FILE: writes the scripts FILE.queues and FILE.queues-after, which are empty without pgmq.
dump_queues() {
    local part
    for part in queues queues-after; do
        { echo "begin isolation level repeatable read; set transaction snapshot '$2';" && queries extension-tables "dump-$part"; } | old_facts "$1" >"$3.$part"
    done
}
