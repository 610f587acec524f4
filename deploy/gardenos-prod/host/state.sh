# shellcheck shell=bash
# Records which steps are done: the state file has a line STEP KEY TIME for each.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

done_before() { [ -e "$state" ] && awk -v step="$1" -v key="$2" '$1 == step && $2 == key {found = 1} END {exit !found}' "$state"; }

# older_than AGE STEP: whether the step was completed longer ago.
older_than() { [[ $(awk -v step="$2" '$1 == step {print $3}' "$state") < $(date -u -d "$1 ago" +%FT%TZ) ]]; }

# done_at STEP: prints when the step was completed.
done_at() { awk -v step="$1" '$1 == step {print $3}' "$state" | sed 's/T/ /; s/Z/ UTC/'; }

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

# key STEP: prints a digest of the step's inputs, or `once` for a step that is never repeated.
key() {
    case $1 in
        backup | recover | cutover) echo once ;;
        # The copy of a rehearsal was made without locks, and has been written to.
        restore) if [ "$MODE" = rehearse ]; then echo rehearsal; else echo once; fi ;;
        repository) settings_lines | grep -E '^(BACKUP|STORAGE)_(TYPE|S3_)' | digest ;;
        backups) settings_lines | grep -E '^BACKUP_(TYPE|S3_(ENDPOINT|BUCKET|PATH))=' | digest ;;
        docker) echo installed-with-python ;;
        images) (settings_lines | grep -E '^(\w+_IMAGE|BUILD_ARGUMENTS|COMPOSE_PROFILES)='; cat "$var/tree" "$var/images"; echo "$WITHOUT_SUPABASE") 2>/dev/null | digest ;;
        settings) (operators_settings; cat "$var/tree" "$var/settings"; echo "$WITHOUT_SUPABASE $(wanted_disable_signup)") 2>/dev/null | digest ;;
        *) (operators_settings; cat "$var/tree" "$var/images" "$stack/docker-compose.override.yml") 2>/dev/null | digest ;;
    esac || true
}

digest() { sha256sum | cut -c 1-16; }
operators_settings() { grep -vE '^DEVELOPER(_RW|_FULL)?_PASSWORD=' "$settings"; cat "$stack/auth.env"; }

is_done() { done_before "$1" "$(key "$1")"; }
