# shellcheck shell=bash
# The steps of each mode, and their order.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# steps: prints the steps of this run.
steps() {
    if [ "$MODE" = undo ]; then
        echo previous etcd nodes haproxy supabase verify publish backups
        return
    elif [ "$MODE" = recover ]; then
        echo docker settings images etcd recover nodes haproxy supabase verify backups publish
    elif [ "$WITHOUT_OLD" = yes ]; then
        echo docker settings images etcd nodes haproxy supabase verify backups publish
    else
        echo docker settings images backup etcd nodes haproxy repository restore supabase verify compare backups
        [ "$MODE" = rehearse ] || echo cutover publish
    fi
    [ "$NEW_TABLES" != private ] || [ "$MODE" = rehearse ] || echo grants
}

# purpose STEP
purpose() {
    case $1 in
        copy) echo "install the stack's files" ;;
        previous) echo "restore the previous files, settings and images" ;;
        docker) echo "install Docker and Compose where they are missing" ;;
        settings) echo "make secrets, certificates, parameters and configuration where they are missing" ;;
        images) if [ "$BUILD" = no ]; then echo "see that the stack's images are there"; else echo "build the stack's images on the host, and pull Supabase's"; fi ;;
        backup) echo "back the old database up, and restore the backup into a scratch instance" ;;
        etcd) echo "start etcd" ;;
        recover) echo "restore the database and the uploaded files from the bucket" ;;
        nodes) echo "start the three PostgreSQL nodes, or update them one at a time" ;;
        haproxy) echo "start HAProxy" ;;
        repository) echo "back the empty cluster up and restore it, and check Storage's bucket" ;;
        restore) if [ "$MODE" = rehearse ]; then echo "copy the data while the old database stays writable, and compare it"; else echo "lock the old database against writes, copy the data, and compare it"; fi ;;
        supabase) if [ "$WITHOUT_OLD" = yes ]; then echo "start Supabase's services"; else echo "copy the files that were uploaded to an old Supabase, and start the new services"; fi ;;
        verify) if switches_over; then echo "use the database and every service, before and after a switchover"; else echo "use the database and every service"; fi ;;
        compare) echo "compare the data again, after the last step that can change it" ;;
        backups) echo "make the first backup of the new cluster" ;;
        cutover) echo "close the old database to all connections" ;;
        publish) echo "open the ports to other hosts, and install the timers" ;;
        grants) echo "make future tables private" ;;
    esac
}

is_needless() { is_done "$1" || { [ "$1" = compare ] && ! moving; }; }

plan() {
    local name
    for name in $(steps); do printf '%-5s %-9s %s\n' "$(is_needless "$name" && echo 'done' || echo would)" "$name" "$(purpose "$name")"; done
}

# A step runs to its end even if the sequence is interrupted, so that no container is left half replaced.
lock_steps() {
    exec 8>"$var/step.lock"
    flock -n 8 || { say "waiting for the end of the running step" && flock 8; }
}

# run_step NAME: a completed step is skipped unless its key has changed.
run_step() {
    lock_steps
    [ "$1" != images ] || load_images
    if is_needless "$1"; then say "done before" && return; fi
    # A step that fails halfway is not done, even if its earlier inputs come back. `backups` also marks a stack as in use.
    [ "$1" = backups ] || forget "$1"
    keep_private
    "step_$1" 8>&-
    # These two run whenever they are requested.
    case $1 in previous | grants) ;; *) remember "$1" "$(key "$1")" ;; esac
}

announce() {
    echo "$1" >"$run/step"
    echo "==> $1: $(purpose "$1")"
}

copy_is_outdated() { moving && done_before restore once && ! unchanged; }

# forget_outdated: the results of an earlier run are valid only if the old database has not changed since.
forget_outdated() {
    ! done_before cutover once || return 0
    if [ "$MODE" = rehearse ]; then
        forget restore
    elif copy_is_outdated; then
        say "the old database has changed since it was copied: copying it again"
        forget restore
    fi
    # A new object may be one that cannot be moved, which must be found before the old database is locked.
    # The dump of an earlier rehearsal would be the only copy off the server.
    if moving && done_before backup once && { older_than '12 hours' backup || ! same_definitions; }; then forget backup; fi
    # A partly restored cluster is recreated.
    if [ -e "$var/restore-began" ] && ! done_before restore once; then forget etcd nodes haproxy repository supabase verify backups; fi
    # An earlier comparison does not cover the steps that run again.
    forget compare
}

# lock_old: the locks last as long as this process, whose children do not inherit the pipe of a coprocess.
lock_old() {
    coproc HOLD { exec bash "$here/deploy" hold; }
    hold_pid=$! hold_input=${HOLD[1]}
    read -r _ <&"${HOLD[0]}"
    say "the old database is locked against writes until the cutover"
}

unlock_old() {
    [ -n "${hold_pid:-}" ] || return 0
    exec {hold_input}>&-
    wait "$hold_pid" || true
    hold_pid=''
}

run_steps() {
    local name begin
    forget_outdated
    for name in $(steps); do
        announce "$name"
        if [ "$name" = restore ] && [ "$MODE" != rehearse ] && moving; then
            # Before the lock, so that applications never wait for the operator's machine.
            wait_for_copy "the dump and the secrets"
            lock_old
            if copy_is_outdated; then
                unlock_old
                run_steps
                return
            fi
        elif [ "$name" = publish ] && [ "$WITHOUT_OLD" = yes ] && [ -e "$var/staged" ]; then
            wait_for_copy "the secrets"
        fi
        begin=$SECONDS
        bash "$here/deploy" step "$name" 9>&-
        case $name in
            restore | supabase | verify | compare | backups) downtime=$((downtime + SECONDS - begin)) ;;
            cutover) unlock_old ;;
        esac
    done
}

conclude() {
    if [ "$MODE" = rehearse ]; then
        close
        echo "==> the rehearsal has passed; the old database was neither locked nor changed"
        say "expected downtime: writes are blocked for about $downtime s, and then until your applications use the new addresses"
    elif [ "$MODE" = undo ]; then
        forget_release
        echo "==> the update is undone; the settings that were replaced are in $var/undone/replaced"
    else
        rm -f "$previous/unfinished"
        echo "Addresses and files on $PUBLIC_HOST:"
        where_things_are
        say "the stack              /opt/gardenos-prod, scripts/compose ps"
        say "passwords and keys     /opt/gardenos-prod/.env.production, for root only"
        say "CA for clients         /opt/gardenos-prod/certs/clients/ca.crt"
        say "your .env.local        run deploy/setup-local-for-hetzner-gardenos.sh on your machine"
        [ "$WITHOUT_OLD" = yes ] || say "dumps of the old data  $var/{backup,final}"
        [ ! -e "$var/closed-databases" ] || say "the old database       refuses connections; --rollback opens it again"
    fi
    if [ "$MODE" = recover ]; then
        echo "==> recovered in $SECONDS s; point DNS and your applications at $PUBLIC_HOST"
        losses
    fi
    warnings >&2
}

sequence() {
    local downtime=0
    if [ "$MODE" = rollback ]; then
        rollback
        echo "==> rolled back"
        return
    fi
    if [ "$MODE" != undo ]; then
        announce copy
        keep_release
        install_files
        [ "$NEW_TABLES" != unchanged ] || touch "$var/new-tables-unchanged"
    fi
    [ "$MODE" != verify ] || forget verify
    run_steps
    rm "$run/step"
    conclude
}
