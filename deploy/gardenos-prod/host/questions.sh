# shellcheck shell=bash
# What the operator decides before a run. Without an answer, nothing that works today is closed, and nothing is opened.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# ask OPTION IF_YES OTHERWISE QUESTION: the operator's machine asks after the check, and gives the option one of these
# values. The value - ends the command.
ask() { echo "$*" >>"$received/questions"; }
confirm() { ask CONFIRMED yes - "$1"; }

ask_about_backups() {
    local type
    type=$(chosen BACKUP_TYPE)
    [ "$type" != s3 ] || return 0
    warn "the backups are only on this server, so all data is lost with it: set BACKUP_TYPE=s3 and its bucket in $(settings_place) (docs/gardenos/recover.md)"
    if [ -n "$type" ] || in_use || [ "$MODE" = rehearse ] || [ "$MODE" = dry-run ] || [ "$YES" = yes ]; then return; fi
    if [ "$ASK" = yes ]; then
        confirm "Keep the backups only on this server?"
    else
        finding "say where the backups go: set BACKUP_TYPE to s3 or local in $(settings_place), or add --yes for local"
    fi
}

# copied SETTING VARIABLE: prints the value that the setting will have after copy_service_settings.
copied() { chosen "$1" | grep . || { moving && [ ! -e "$stack/auth.env" ] && echo "${old_value[$2]:-}"; } || true; }

ask_about_sign_ups() {
    local false='^([0fF]|[fF]alse|FALSE)$' disabled
    [ "$WITHOUT_SUPABASE" = no ] && [ -z "$SIGN_UPS$(chosen DISABLE_SIGNUP)$(chosen SMTP_HOST)" ] || return 0
    ! moving || read_old_services
    [[ $(copied SMTP_HOST GOTRUE_SMTP_HOST) != *.* ]] || return 0
    disabled=$(copied DISABLE_SIGNUP GOTRUE_DISABLE_SIGNUP)
    if [[ $disabled =~ $false && ! $(copied ENABLE_EMAIL_AUTOCONFIRM GOTRUE_MAILER_AUTOCONFIRM) =~ $false ]]; then
        warn "as before, anyone can sign up with any address, because there is no mail server to verify it; --sign-ups closed ends that"
        [ "$ASK" = no ] || ask SIGN_UPS closed open "Close sign-ups? Existing users can still log in."
    elif [ -z "$disabled" ] && ! in_use; then
        say "sign-ups are closed until there is a mail server (SMTP_HOST); --sign-ups open opens them without one"
    fi
}

# The default privileges with which each new table in `public` is published through the API.
published_by_default="from pg_default_acl, aclexplode(defaclacl) where defaclnamespace = to_regnamespace('public')
    and defaclobjtype in ('r', 'S') and grantee in (to_regrole('anon'), to_regrole('authenticated'))"

ask_about_new_tables() {
    local query="select string_agg(distinct grantee::regrole::text, ' and ') $published_by_default" roles
    [ "$WITHOUT_SUPABASE" = no ] && [ "$MODE" != rehearse ] && [ -z "$NEW_TABLES" ] && [ ! -e "$var/new-tables-unchanged" ] || return 0
    if moving; then
        roles=$(old_sql "$(chosen POSTGRES_DB | grep . || application_database </dev/null)" "$query" 2>/dev/null) || roles=''
    elif in_use; then
        # If the cluster does not respond, the next run asks.
        roles=$(ask_cluster "$(setting_or POSTGRES_DB postgres)" "$query") || roles=''
    fi
    [ -n "${roles:-}" ] || return 0
    warn "as before, each new table in the schema public is open to $roles until it has row-level security; decide with --new-tables private or unchanged"
    [ "$ASK" = no ] || ask NEW_TABLES private unchanged "Make future tables private until you GRANT them? Existing tables keep their privileges."
}

step_grants() {
    local name database
    name=$(leader_container) || no_leader
    database=$(setting_or POSTGRES_DB postgres)
    target_script "$name" "$database" <<<"begin;
        select distinct format('alter default privileges for role %s in schema public revoke all on %s from %s',
            defaclrole::regrole, case defaclobjtype when 'r' then 'tables' else 'sequences' end, grantee::regrole) $published_by_default \\gexec
        commit;"
    [ "$(target_sql "$name" "$database" "select count(*) $published_by_default")" = 0 ] || die "new tables are still granted to anon or authenticated"
    say "new tables in $database are private until you GRANT them"
}

# Replacing the nodes includes a switchover.
ask_about_unlogged() {
    local tables
    in_use || return 0
    tables=$(ask_each_database "select format('%s in %I (%s)', oid::regclass, current_database(), pg_size_pretty(pg_relation_size(oid)))
        from pg_class where relpersistence = 'u' and relkind = 'r' and pg_relation_size(oid) > 0") ||
        { warn "the database does not respond, so it is unknown whether a switchover would empty unlogged tables" && return; }
    [ -n "$tables" ] || return 0
    warn "a switchover, as in --verify or when the nodes are replaced, deletes all rows of these unlogged tables: ${tables//$'\n'/, }. ALTER TABLE … SET LOGGED prevents that"
    [ "$ASK" = no ] || confirm "Continue, and lose these rows in a switchover?"
}

ask_about_rollback() {
    local question="Stop the new stack on $PUBLIC_HOST and make the old database writable?"
    if done_before cutover once; then
        warn "the old database has the data of the cutover, $(done_at cutover). All later writes are only dumped, and not copied to it"
        question="Stop the new stack on $PUBLIC_HOST, and return to the data of $(done_at cutover), without all later writes?"
    elif in_use; then
        question="Stop the stack on $PUBLIC_HOST? There is no old database, so applications will have none."
    fi
    [ ! -e "$previous" ] || say "to take back only the update of $(<"$previous/date"), and keep all data, use --undo instead"
    [ "$YES" = yes ] || confirm "$question"
}

questions() {
    case $MODE in
        save-secrets) ;;
        rollback) ask_about_rollback ;;
        recover)
            say "commits that had not reached the archive, normally those of the last minute, are not recovered; the time is printed at the end"
            ask_about_sign_ups
            ;;
        undo)
            ask_about_unlogged
            [ "$YES" = yes ] || confirm "Undo the update on $PUBLIC_HOST?"
            ;;
        *)
            ask_about_backups
            ask_about_sign_ups
            ask_about_new_tables
            ask_about_migration
            ask_about_unlogged
            ;;
    esac
}
