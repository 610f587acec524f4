# shellcheck shell=bash
# Checks of deploy/gardenos-prod/test that need no container: what a new stack exposes, what the owner of an existing one is
# asked, and which settings an undo keeps. Sourced.
# shellcheck disable=SC2154,SC2016 # project, work and stack are set by the test; for the inner shells

defaults_checks() {
    sign_up_needs_mail
    asks_where_backups_go
    nightly_job_needs_no_answer
    asks_about_inherited_sign_up
    rollback_names_the_cutover
    undo_keeps_secrets
    undo_keeps_converted_etcd
    chmod 711 "$work"
    between_servers new_tables_are_private &
    wait $! || die "new_tables_are_private has failed"
    between_servers names_what_stays &
    wait $! || die "names_what_stays has failed"
    echo "    a new stack publishes no table and takes no sign-up, and the owner of an existing one is asked"
}

# sign_up_is closed|open KEY=VALUE...: as Auth reads its file and its environment.
sign_up_is() {
    local pair found=open
    for pair in DISABLE_SIGNUP= SMTP_HOST= SMTP_ADMIN_EMAIL=a@example.org "${@:2}"; do set_to "${pair%%=*}" "${pair#*=}"; done
    configure || { cat "$work/configure.log" && die "configure fails"; }
    if [ "$(secret DISABLE_SIGNUP | cat - "$stack/runtime/auth/auth.env" | sed -n '1p; s/^GOTRUE_DISABLE_SIGNUP=//p' | tail -n 1)" = true ]; then found=closed; fi
    [ "$found" = "$1" ] || die "sign-up is $found with '${*:2}'"
}

sign_up_needs_mail() {
    cp -p "$stack/.env.production" "$work/settings.sign-up"
    sign_up_is closed
    sign_up_is closed ENABLE_EMAIL_AUTOCONFIRM=true
    sign_up_is open SMTP_HOST=mail.example.org
    sign_up_is open DISABLE_SIGNUP=false
    cp -p "$work/settings.sign-up" "$stack/.env.production"
    configure
}

# asked SCRIPT: runs it on a mock host, and prints the start of each question and whether the check has failed.
asked() {
    on_mock_host 'mkdir "$received"; touch "$received/questions"; stack=$var MODE=deploy ASK=yes YES=no WITHOUT_OLD=no WITHOUT_SUPABASE=no SIGN_UPS= PUBLIC_HOST=host
        '"$1"'; echo "asked: [$(cat "$received/questions")] bad=$bad"'
}

asks_where_backups_go() {
    reports 'Keep the backups only on this server?] bad=0' asked ask_about_backups
    reports '[] bad=1' asked 'ASK=no; ask_about_backups'
    reports '[] bad=0' asked 'ASK=no YES=yes; ask_about_backups'
    reports '[] bad=0' asked 'ASK=no; echo BACKUP_TYPE=local >"$received/settings"; ask_about_backups'
    reports '[] bad=0' asked 'ASK=no; remember cutover once; ask_about_backups'
}

# The job has neither a terminal nor a settings file.
nightly_job_needs_no_answer() {
    local yes=no
    if grep -q 'deploy-gardenos-prod-to-hetzner.sh.* --yes ' "$project/.github/workflows/nightly.yml"; then yes=yes; fi
    reports '[] bad=0' asked "ASK=no YES=$yes WITHOUT_OLD=yes NEW_TABLES=; questions"
}

asks_about_inherited_sign_up() {
    local old='docker() { printf "%s\0" GOTRUE_DISABLE_SIGNUP=false "${more[@]}"; }; more=(GOTRUE_MAILER_AUTOCONFIRM=true)'
    reports '[SIGN_UPS closed open ' asked "$old; ask_about_sign_ups"
    reports '[SIGN_UPS closed open ' asked "$old; more+=(GOTRUE_SMTP_HOST=supabase-mail); ask_about_sign_ups"
    reports '[]' asked "$old; more+=(GOTRUE_SMTP_HOST=smtp.example.org); ask_about_sign_ups"
    reports '[]' asked "$old; SIGN_UPS=open; ask_about_sign_ups"
    reports 'DISABLE_SIGNUP=false' asked "$old"'; touch "$settings"; copy_service_settings "$var/auth.env"; cat "$settings"'
    reports 'ENABLE_EMAIL_AUTOCONFIRM=false' asked "$old"'; more=(A=b); touch "$settings"; copy_service_settings "$var/auth.env"; cat "$settings"'
}

rollback_names_the_cutover() {
    local host='echo "cutover once 2026-03-01T02:03:04Z" >"$state"'
    reports 'data of 2026-03-01 02:03:04 UTC, without all later writes?]' asked "$host; ask_about_rollback"
    reports '2026-03-01 02:03:04 UTC. All later writes' asked "$host; YES=yes; ask_about_rollback"
    reports 'applications will have none.]' asked 'remember backups key; ask_about_rollback'
}

undo_keeps_secrets() {
    reports "SITE_URL=old JWT_SECRET=new= BACKUP_S3_PATH= SMTP_SENDER_NAME='a # b' REST_MEMORY=1g BACKUP_TYPE=s3 GOTRUE_A=old GOTRUE_B_SECRET='new'." asked '
        mkdir "$previous"; touch "$previous/containers"; docker() { :; }
        printf "%s\n" SITE_URL=old JWT_SECRET=old BACKUP_S3_PATH=/old SMTP_SENDER_NAME=old REST_MEMORY=1g >"$previous/.env.production"
        printf "%s\n" SITE_URL=new "export JWT_SECRET=new= # rotated" "SMTP_SENDER_NAME='"'a # b'"'" BACKUP_TYPE=s3 AUTH_IMAGE=new >"$settings"
        printf "GOTRUE_B_SECRET=old\nGOTRUE_A=old" >"$previous/auth.env"; printf "%s\n" GOTRUE_A=new "GOTRUE_B_SECRET='"'new'"'" >"$stack/auth.env"
        merge_owners_files "$var/merged"; echo "$(cat "$var"/merged/{.env.production,auth.env} | paste -sd " ")."'
}

# The images' IDs are their versions.
undo_keeps_converted_etcd() {
    local host='mkdir "$previous"; printf "%s\n" "etcd-1 etcd 3.4.9" "haproxy haproxy 1" >"$previous/containers"
        in_image() { echo "etcd Version: $1"; }; used_images() { printf "etcd-1 etcd %s\n" "${now[@]}"; }; show() { echo "back: $(previous_images | cut -d " " -f 1 | paste -sd ,)"; }'
    reports 'back: haproxy' asked "$host; now=(3.5.1 3.5.1); show"
    reports 'back: etcd-1,haproxy' asked "$host; now=(3.5.1 3.4.9); show"
    reports 'back: etcd-1,haproxy' asked "$host; now=(3.4.30); show"
}

# granted_to: creates a table with a sequence and a view as each administrator, and prints the API's roles that can read one.
granted_to() {
    in_new postgres "begin; create table a(id serial); create view b as table a; set role supabase_admin; create table public.c();
        select string_agg(distinct role, ' ') from unnest('{anon,authenticated,service_role}'::text[]) role, unnest('{a,a_id_seq,b,c}'::text[]) name
            where has_table_privilege(role, 'public.' || name, 'select'); rollback"
}

new_tables_are_private() {
    [ "$(granted_to)" = service_role ] || die "new tables of a new stack are granted to $(granted_to)"
    in_new postgres 'alter default privileges for role postgres, supabase_admin in schema public grant all on tables to anon, authenticated;
        alter default privileges in schema public grant all on sequences to anon; create table earlier()'
    # shellcheck source=deploy/gardenos-prod/host/questions.sh
    source "$project/deploy/gardenos-prod/host/questions.sh"
    # shellcheck disable=SC2317 # the step calls it
    leader_container() { echo new; }
    step_grants >/dev/null
    [ "$(granted_to)" = service_role ] || die "after the owner's consent, new tables are granted to $(granted_to)"
    [ "$(in_new postgres "select has_table_privilege('anon', 'earlier', 'insert')")" = t ] || die "an existing table has lost its privileges"
}

# shellcheck disable=SC2317,SC2034 # for the functions of the host
names_what_stays() {
    local file ASK=no
    # shellcheck source=/dev/null
    for file in check release undo questions; do source "$project/deploy/gardenos-prod/host/$file.sh"; done
    leader() { echo new; }
    in_use() { :; }
    etcd_is_upgraded() { false; }
    in_image() { echo hstore.control; }
    mkdir "$previous"
    echo 'postgres-1 name id' >"$previous/containers"
    reports 'they are unknown' show_irreversible
    in_new postgres "create table auth.schema_migrations as select '1' as version"
    stored_formats >"$previous/formats"
    [ -z "$(show_irreversible)" ] || die "a migration of before the update is named"
    in_new postgres "insert into auth.schema_migrations values ('2'); create table _realtime.schema_migrations as select 3 as version;
        create extension hstore; create extension citext; create unlogged table empty(n int); create unlogged table \"Today's\" as select 1"
    reports 'Auth may not work with the tables of these migrations: 2' show_irreversible
    reports 'Realtime may not work with the tables of these migrations: 3' show_irreversible
    reports 'the previous image lacks them: citext.' eval 'echo "$(show_irreversible)."'
    reports "unlogged tables: public.\"Today's\" in postgres (8192 bytes). " ask_about_unlogged
    sed -i 's/^PostgreSQL .*/PostgreSQL 9/' "$previous/formats"
    reports 'error: the data has been upgraded to PostgreSQL 15' show_irreversible
}
