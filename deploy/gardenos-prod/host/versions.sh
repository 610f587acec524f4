# shellcheck shell=bash
# Compares the versions of Supabase's services with the migrations in the database. Migrations cannot be reversed.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# SERVICE TABLE COLUMN OLD_CONTAINER, and VERSION=LAST_MIGRATION in ascending order. Add each version that the Compose
# file names.
migration_logs=(
    'auth auth.schema_migrations version supabase-auth 2.196.0=20260625000000 2.197.0=20260831180000 2.198.0=20261030120000'
    'storage storage.migrations id supabase-storage 1.74.0=69 1.89.12=79'
    'realtime realtime.schema_migrations version realtime-dev.supabase-realtime 2.134.10=20260714120000 2.148.3=20261009120000'
    'realtime _realtime.schema_migrations version realtime-dev.supabase-realtime 2.134.10=20260805000000 2.148.3=20260805000000'
)
# This migration of Storage drops the index that the uploads of earlier versions need.
one_way_migration=drop-bucketid-objname-index
one_way_version=1.77.0

image_of() { docker container inspect -f '{{.Config.Image}}' "$1" 2>/dev/null || true; }

# wanted_image SERVICE: prints the image that this release will start.
wanted_image() { chosen "${1^^}_IMAGE" | grep . || sed -n "s/^ *image: \${${1^^}_IMAGE:-\(.*\)}$/\1/p" "$here/../docker-compose.yml"; }

# version_of IMAGE: prints nothing if the tag is no version.
version_of() { sed -nE 's/^[^@]*:v?([0-9]+\.[0-9]+\.[0-9]+)(-[^@/]*)?(@.*)?$/\1/p' <<<"$1"; }

# is_before VERSION VERSION: false if one is unknown.
is_before() { [[ -n $1 && -n $2 && $1 != "$2" ]] && printf '%s\n' "$1" "$2" | sort -VC; }

# will_start SERVICE: choose_parts enables all services if the settings name none.
will_start() {
    local profiles
    profiles=,$(chosen COMPOSE_PROFILES | tr -d ' '),
    [ "$WITHOUT_SUPABASE" = no ] && [[ $profiles =~ ,(supabase|$1), || ! $profiles =~ ,(auth|rest|realtime|storage|meta|studio|gateway|tls), ]]
}

# ---- the move ------------------------------------------------------------------------------------------------

# last_old_migration DATABASE TABLE COLUMN: prints nothing if there is none.
last_old_migration() {
    local exists
    exists=$(old_sql "$1" "select to_regclass('$2') is not null") || return
    [ "$exists" = f ] || old_sql "$1" "select max($3::text::bigint) from $2"
}

# compare_migrations DATABASE SERVICE TABLE COLUMN OLD_CONTAINER VERSION=LAST_MIGRATION...
compare_migrations() {
    local last image version old_image pair advice
    last=$(last_old_migration "$1" "$3" "$4") || { finding "the migrations of the old ${2^} cannot be read from $3" && return; }
    [ -n "$last" ] || return 0
    image=$(wanted_image "$2") old_image=$(image_of "$5")
    version=$(version_of "$image")
    advice="use a later release of GardenOS, or set ${2^^}_IMAGE to ${old_image:-the image of the old ${2^}} in $(settings_place), and --rehearse"
    for pair in "${@:6}"; do
        if [ "$last" -le "${pair#*=}" ]; then
            if [ "$version" = "${pair%=*}" ] || is_before "${pair%=*}" "$version"; then return 0; fi
        elif [ "$version" = "${pair%=*}" ] || is_before "$version" "${pair%=*}"; then
            finding "the old ${2^} is ahead of the new one: $3 has migration $last, and $image ends at ${pair#*=} or before; $advice"
            return
        fi
    done
    # The owner has chosen a version whose migrations are not listed here.
    if [ "$image" = "$old_image" ]; then
        return 0
    elif [ -z "$version" ]; then
        finding "$image cannot be compared with the old ${2^}: set ${2^^}_IMAGE to a tag that states its version of ${2^}, in the form NAME:v1.2.3 or NAME:v1.2.3-own"
    elif is_before "$version" "$(version_of "$old_image")"; then
        finding "the old ${2^} is ahead of the new one, $image; $advice"
    elif [ -z "$(version_of "$old_image")" ]; then
        warn "the version of the old ${2^} is unknown, and so is whether $image has migration $last of $3: try it with --rehearse"
        [ "$YES" = yes ] || [ "$MODE" = rehearse ] || [ "$MODE" = save-secrets ] || confirm "Does $image have migration $last of $3?"
    fi
}

check_versions() {
    local database databases log fields
    database=$(chosen POSTGRES_DB | grep . || application_database </dev/null)
    databases=$(old_databases) || { finding "the old databases cannot be listed" && return; }
    # The stack creates a POSTGRES_DB that the old server lacks.
    grep -qxF -e "$database" <<<"$databases" || return 0
    for log in "${migration_logs[@]}"; do
        read -ra fields <<<"$log"
        if will_start "${fields[0]}"; then compare_migrations "$database" "${fields[@]}"; fi
    done
}

# ---- the update and its undo ---------------------------------------------------------------------------------

# storage_tables: prints none, earlier or later, relative to the one-way migration. Fails if no node responds.
storage_tables() {
    ask_cluster "$(setting_or POSTGRES_DB postgres)" "select case when to_regclass('storage.migrations') is null then 'select ''none''' else
        \$\$select case when bool_or(name = '$one_way_migration') then 'later' else 'earlier' end from storage.migrations\$\$ end \\gexec"
}

# ends_way_back: whether the step `supabase` may run the one-way migration on data that applications use.
ends_way_back() {
    local tables present
    in_use && [ "$MODE" != undo ] && will_start storage && ! is_before "$(version_of "$(wanted_image storage)")" "$one_way_version" || return 1
    if tables=$(storage_tables); then
        [ "$tables" = earlier ]
    else
        present=$(version_of "$(image_of "$(container storage)")")
        [ -z "$present" ] || is_before "$present" "$one_way_version"
    fi
}

ask_about_migration() {
    ends_way_back || return 0
    warn "$(wanted_image storage) changes its tables so that Storage before $one_way_version cannot store files. Once it has started, --undo is refused, and only a restore leads back. The update makes a backup first"
    [ "$YES" = yes ] || confirm "Update Storage, without a way back?"
}

back_up_before_migration() {
    ends_way_back || return 0
    logged "Storage was not updated, because the backup before its migration has failed" "$stack/scripts/backup" diff
    say "made a backup; scripts/restore-cluster --time '$(date -u '+%F %T.%6N+00')' restores the tables of the present Storage"
}

check_previous_storage() {
    local image version tables
    image=$(awk '$1 == "storage" {print $2}' "$previous/containers")
    version=$(version_of "$image")
    [ -n "$image" ] || return 0
    if [ -n "$version" ]; then
        is_before "$version" "$one_way_version" || return 0
    elif grep -qsx "Storage $one_way_migration" "$previous/formats"; then
        return 0
    fi
    if tables=$(storage_tables); then
        [ "$tables" != later ] ||
            finding "$image cannot store files since the migration $one_way_migration: correct the cause and update again, or first restore the data of before the update (docs/gardenos/deploy.md#undo-an-update)"
    elif [ "$(image_of "$(container storage)")" != "$image" ]; then
        finding "Storage has been updated, and no node responds, so it is unknown whether $image can still store files: start a node, and try again"
    fi
}
