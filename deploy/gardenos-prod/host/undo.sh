# shellcheck shell=bash
# Returns to the release that release.sh has kept. The data, the secrets and the backups stay as they are.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# The settings that keep their present values: secrets and the accounts that they belong to, where data is stored and for
# how long, and the members of etcd.
lasting_keys='(PASSWORD|PASS|SECRETS?|KEY|KEY_ID|KEY_BASE|TOKEN|CLIENT_ID|SID|USERNAME)'
lasting_keys+='|BACKUP_\w*|SMTP_\w*|STORAGE_(S3_\w*|REGION|BUCKET|TENANT|DELETE_AFTER_MINUTES)|ETCD_(INITIAL_CLUSTER|[123]_STATE)'

# changed_keys FILE FILE: a missing key is the same as an empty one.
changed_keys() {
    local file
    for file in "$1" "$2"; do settings=$file settings_lines | sort -u; done | sed '/^[^=]*=$/d' | sort | uniq -u | cut -d = -f 1 | sort -u
}

# in_image IMAGE PROGRAM ARGUMENT...
in_image() { docker run --rm --network none --entrypoint "$2" "$1" "${@:3}" </dev/null; }

etcd_minor() { in_image "$1" etcd --version 2>/dev/null | sed -n 's/^etcd Version: 3\.\([0-9]*\).*/\1/p'; }
previous_image() { awk -v service="$1" '$1 == service {print $3; exit}' "$previous/containers"; }

# etcd_is_upgraded: when all members run a later minor version, etcd converts its data, and the earlier one does not start.
etcd_is_upgraded() {
    local before ids id minor
    before=$(previous_image etcd-1)
    ids=$(used_images | awk '$1 ~ /^etcd-[123]$/ {print $3}' | sort -u) || exit
    [[ -n $before && -n $ids && $ids != *"$before"* ]] && before=$(etcd_minor "$before") && [ -n "$before" ] || return 1
    for id in $ids; do minor=$(etcd_minor "$id") && [ "${minor:-0}" -gt "$before" ] || return 1; done
}

# previous_images: prints SERVICE NAME ID for the images to return to.
previous_images() { if etcd_is_upgraded; then sed '/^etcd-[123] /d'; else cat; fi <"$previous/containers"; }

# merge_owners_files DIRECTORY: writes the owner's files as they will be after the undo.
merge_owners_files() {
    local today=$settings key keys secret_line="^\w*($lasting_keys)=(\"[^\"]*\"|'[^']*'|[^\"'].*|)$"
    local settings=$1/.env.production
    mkdir -p "$1"
    copy_present "$previous" "$1" "${owners_files[@]}"
    keys=$(changed_keys "$today" "$settings" | sed -nE "/^\w*($lasting_keys)$/p")
    ! settings=$previous/.env.production etcd_is_upgraded || keys+=' ETCD_IMAGE'
    for key in $keys; do set_setting "$key" "$(settings=$today settings_lines | sed -n "s/^$key=//p" | tail -n 1)"; done
    if [ -e "$1/auth.env" ] && [ -e "$stack/auth.env" ] && ! cmp -s "$1/auth.env" "$stack/auth.env"; then
        { awk 1 "$previous/auth.env" | sed -E "/$secret_line/d" && sed -nE "/$secret_line/p" "$stack/auth.env"; } >"$1/auth.env"
    fi
}

# added_services: prints SERVICE NAME for the containers that the previous release did not have. Data is never removed.
added_services() {
    ! grep -q '^- ' "$previous/containers" || return 0
    stack_containers | awk 'NR == FNR {had[$1]; next} !($1 in had) && $1 !~ /^(etcd|postgres)-[123]$/' "$previous/containers" -
}

# ---- before the operator is asked ----------------------------------------------------------------------------

# listed TEXT: prints it with the lines of standard input, if there are any.
listed() { paste -sd ' ' | awk -v text="$1" 'NF {print "    - " text ": " $0}'; }

# show_irreversible: names what the earlier programs will find changed.
show_irreversible() {
    local now new service available
    ! etcd_is_upgraded || echo "    - etcd has converted its data to a later version, so it keeps its present image"
    if [ ! -e "$previous/formats" ] || ! now=$(stored_formats); then
        echo "    - migrations of Auth, Storage and Realtime; they are unknown, because the database did not respond"
        return
    fi
    new=$(comm -13 "$previous/formats" - <<<"$now")
    ! grep -q '^PostgreSQL ' <<<"$new" ||
        finding "the data has been upgraded to $(grep '^PostgreSQL ' <<<"$new") since, which the previous image cannot read; see scripts/upgrade-major --help"
    for service in Auth Storage Realtime; do
        sed -n "s/^$service //p" <<<"$new" | listed "the previous $service may not work with the tables of these migrations"
    done
    if grep -q '^extension ' <<<"$new" && [ -n "$(previous_image postgres-1)" ]; then
        available=$(in_image "$(previous_image postgres-1)" sh -c 'cd /usr/share/postgresql/*/extension && ls')
        sed -n 's/^extension \(.*\)/\1.control/p' <<<"$new" | { grep -vxFf <(echo "$available") || true; } | sed 's/\.control$//' |
            listed "these extensions stop working, because the previous image lacks them"
    fi
}

check_undo() {
    local today=$settings merged=$received/preview-undo service name id
    [ -e "$previous" ] || { finding "there is no update to undo; only the last one is kept, until it is undone" && return; }
    while read -r service name id; do
        docker image inspect "$id" >/dev/null 2>&1 || finding "the previous image of $service, $name ($id), has been removed: bring it back with docker load"
    done <"$previous/containers"
    check_previous_storage
    [ "$bad" -eq 0 ] || return 0
    merge_owners_files "$merged"
    local settings=$merged/.env.production
    [ -n "$(supabase_services)" ] && WITHOUT_SUPABASE=no || WITHOUT_SUPABASE=yes
    echo "WITHOUT_SUPABASE=$WITHOUT_SUPABASE" >>"$received/options"
    echo "==> the stack returns to its files of before $(<"$previous/date"); the data, the secrets and the backups stay"
    comm -23 <(previous_images) <(used_images) | cut -d ' ' -f 1 | listed "these services get their previous images"
    changed_keys "$today" "$settings" | listed "these settings get their previous values"
    for name in "${owners_files[@]:1}"; do cmp -s <(cat "$stack/$name" 2>/dev/null) <(cat "$merged/$name" 2>/dev/null) || echo "$name"; done |
        listed "these files get their previous content"
    added_services | cut -d ' ' -f 1 | listed "these services are removed, without their volumes"
    show_irreversible >"$merged/irreversible"
    changed_keys "$previous/.env.production" "$settings" | listed "these secrets and related settings" >>"$merged/irreversible"
    [ ! -e "$previous/unrecorded" ] || echo "    - settings that were edited before the update, because that release kept no copy of them" >>"$merged/irreversible"
    if [ -s "$merged/irreversible" ]; then echo "==> not undone:" && cat "$merged/irreversible"; else say "no migration or stored format is in the way"; fi
}

# ---- the steps -----------------------------------------------------------------------------------------------

restore_files() {
    local path
    rm -f "$var/tree"
    while IFS= read -r path; do rm -f "$base/$path"; done <"$previous/added"
    unpack_files <"$previous/files.tar"
    # The step `publish` installs the previous timers.
    while IFS= read -r path; do
        if [ ! -e "/etc/systemd/system/$path" ] || [ -e "$stack/systemd/$path" ]; then continue; fi
        [[ $path != *.timer ]] || systemctl disable --now --quiet "$path"
        rm "/etc/systemd/system/$path"
    done < <(sed -n 's|^deploy/gardenos-prod/systemd/||p' "$previous/added")
    # The next update must load its images again.
    copy_present "$previous" "$var" "${install_records[@]}"
}

restore_owners_files() {
    local merged=$previous/merged name
    merge_owners_files "$merged"
    mkdir -p "$previous/replaced"
    for name in "${owners_files[@]}"; do
        ! cmp -s "$merged/$name" "$stack/$name" || continue
        [ ! -e "$stack/$name" ] || cp -p --backup=numbered "$stack/$name" "$previous/replaced/"
        if [ -e "$merged/$name" ]; then mv "$merged/$name" "$stack/$name"; else rm -f "$stack/$name"; fi
    done
}

# Changes no container: the later steps replace those that differ, as in an update.
step_previous() {
    local name id
    touch "$previous/unfinished"
    forget settings images etcd nodes haproxy supabase verify publish
    restore_files
    restore_owners_files
    previous_images | while read -r _ name id; do
        [ "$(docker image inspect -f '{{.Id}}' "$name" 2>/dev/null)" = "$id" ] || docker tag "$id" "$name"
    done
    logged "the previous settings cannot be applied" "$stack/scripts/prepare"
    # The agents and HAProxy read every file in their directories.
    runtime_files | comm -23 - "$previous/runtime" | while IFS= read -r name; do
        install -D -m 600 "$stack/runtime/$name" "$previous/replaced/runtime/$name"
        rm "$stack/runtime/$name"
    done
    [ ! -e "$previous/unrecorded" ] || rm -rf "$stack/runtime/applied"
    # `gardenctl roll` refuses to restart a node whose loaded configuration would not start.
    reload_nodes
    say "restored the files, settings and images of before $(<"$previous/date")"
}

remove_added_services() {
    local service name
    added_services | while read -r service name; do
        docker stop "$name" >/dev/null
        docker rm "$name" >/dev/null
        say "removed $service"
    done
}
