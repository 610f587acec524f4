# shellcheck shell=bash
# Runs the sequence in the background, independent of any ssh connection, and lets the operator follow it.
# shellcheck disable=SC2153,SC2154 # from the other files that `deploy` sources

# The last run: its files and options, its output in `log` and `errors`, and `status` when it has ended.
run=$var/run

running() { [ -e "$var/session.lock" ] && ! flock --shared --nonblock "$var/session.lock" true; }
run_option() { sed -n "s/^$1=//p" "$run/files/options" 2>/dev/null | tail -n 1 || true; }

attach() {
    if [ "$MODE" = dry-run ] || [ "$MODE" = save-secrets ]; then exit 3; fi
    if running; then
        [ "$(run_option MODE)" = "$MODE" ] ||
            die "another deployment to this host is in progress ($(run_option MODE)); repeat the command that began it to attach to it, and Ctrl-C then stops it"
    elif [ ! -e "$run/status" ] || [ -e "$run/seen" ] || [ "$(run_option MODE)" != "$MODE" ]; then
        exit 3
    fi
    echo "==> attached to the run of $(run_option STARTED), which keeps its own options and files"
    cp "$run/files/options" "$received/options"
}

start() {
    mkdir -p "$var"
    exec 9>"$var/session.lock"
    flock -w 5 9 || die "another deployment to this host is in progress"
    lock_steps
    rm -rf "$run"
    mkdir -p "$run/files"
    echo "STARTED=$(date -u '+%F %T UTC')" >>"$received/options"
    find "$received" -mindepth 1 -maxdepth 1 ! -name options ! -name deploy -exec mv -t "$run/files" {} +
    cp -a "$received"/{options,deploy} "$run/files"
    setsid --fork bash "$run/files/deploy/gardenos-prod/host/deploy" supervise </dev/null >>"$run/log" 2>>"$run/errors" 8>&-
    # A lost connection leaves its directory behind.
    find /var/tmp -maxdepth 1 -name 'gardenos-received.*' -user root -mtime +0 ! -path "$received" -exec rm -rf {} +
}

# unread log|errors: prints what this caller has not yet received.
unread() {
    touch "$received/$1"
    tail -c "+$(($(stat -c %s "$received/$1") + 1))" "$run/$1" | tee -a "$received/$1"
}

follow() {
    local status=''
    until [ -n "$status" ]; do
        sleep 1
        if ! running; then status=$(cat "$run/status" 2>/dev/null || echo killed); elif [ -e "$run/waiting" ]; then status=3; fi
        unread log
        unread errors >&2
    done
    [ "$status" != killed ] || { offer_undo >&2 && die "the deployment was killed on the server; run this command again to continue"; }
    exit "$status"
}

stop() {
    if running && [ -e "$run/pid" ]; then kill "$(cat "$run/pid")"; fi
    rm -f "$run/waiting"
}

# wait_for_copy WHAT: applications must not depend on the new cluster before its secrets exist on a second machine.
wait_for_copy() {
    say "waiting until your machine has copied $1"
    touch "$run/waiting"
    while [ -e "$run/waiting" ]; do sleep 1; done
}

# supervise: outlives the sequence, however that ends.
supervise() {
    local status=0
    bash "$here/deploy" sequence &
    echo $! >"$run/pid"
    wait $! || status=1
    rm -f "$run/pid" "$run/waiting"
    [ "$status" = 0 ] || [ ! -e "$run/step" ] || after_failure "$(cat "$run/step")" >&2
    rm -rf "$received"/{images.tar,secrets.tar,settings,preview*}
    echo "$status" >"$run/status"
}

offer_undo() {
    [ "$MODE" != undo ] && [ -e "$previous/unfinished" ] || return 0
    echo "       --undo returns to the files, settings and images of before $(<"$previous/date"), and keeps all data"
}

# after_failure STEP: stopping the new stack can take minutes, so the old database is unlocked first.
after_failure() {
    echo "error: the step '$1' failed or was interrupted ($(purpose "$1"))"
    flock "$var/hold.lock" true
    (lock_steps && close) || true
    if in_use; then
        echo "       the stack has the current data, and was not stopped; correct the cause, and run this command again to continue"
        offer_undo
    elif [ "$WITHOUT_OLD" = yes ]; then
        return
    elif old_accepts_writes 2>/dev/null; then
        echo "       the old database accepts writes; run this command again to continue"
    else
        echo "       could not check whether the old database accepts writes; --rollback makes it writable"
    fi
}
