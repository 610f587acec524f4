# shellcheck shell=bash
# For the scripts that must not end halfway: they outlive their terminal, and ask before they give up writes. Sourced
# after lib.sh.
# shellcheck disable=SC2154 # stack is set by lib.sh

# copy_to LOG: passes standard input on, and keeps writing the log when the terminal is gone.
copy_to() {
    trap '' INT TERM
    exec setsid tee -a "$1" 2>/dev/null
}

# detach NAME ADVICE ARGUMENT...: runs this script with these arguments in a session of its own, and returns only there.
# A hangup does not reach that session, and ends its input, so an open question is answered with no. Ctrl-C and SIGTERM
# are passed on, and ADVICE is then printed. Scripts with the same NAME exclude each other, and share runtime/NAME.log.
detach() {
    local lock=$stack/runtime/$1.lock log=$stack/runtime/$1.log held output errors copies=() job script status interrupted=no
    if [ -n "${GARDENOS_DETACHED:-}" ]; then
        # Bash would continue if the command that it waits for survives the signal.
        trap 'exit 130' INT
        trap 'exit 143' TERM
        return
    fi
    [ -w "$stack/runtime" ] || die "cannot write to $stack/runtime: run this as root, after scripts/prepare"
    exec {held}>>"$lock"
    if ! flock -n "$held"; then
        read -r job script <"$lock" || true
        die "scripts/$script is still running, so nothing was changed. Follow it with tail -f $log, or stop it with kill -INT -- -$job"
    fi
    # A full disk must not prevent a repair.
    echo "==> $(date -u '+%F %T UTC'): ${0##*/} ${*:3}" >>"$log" || true
    [ ! -t 1 ] || say "this continues if the terminal is closed; its output is also in $log"
    trap '' HUP PIPE TSTP
    exec {output}> >(copy_to "$log")
    copies+=($!)
    exec {errors}> >(copy_to "$log" >&2)
    copies+=($!)
    GARDENOS_DETACHED=yes env --default-signal setsid "$BASH" "$0" "${@:3}" <&0 1>&"$output" 2>&"$errors" &
    job=$!
    trap 'interrupted=yes; kill -INT -- "-$job" || true' INT
    trap 'interrupted=yes; kill -TERM -- "-$job" || true' TERM
    echo "$job ${0##*/}" >"$lock" || true
    # A signal ends `wait`, but not yet the script.
    while kill -0 "$job" 2>/dev/null; do wait "$job" || true; done
    if wait "$job"; then status=0; else status=$?; fi
    [ "$status" = 0 ] || [ "$interrupted" = no ] || echo "interrupted: $2" >&"$errors"
    exec {output}>&- {errors}>&-
    wait "${copies[@]}" || true
    echo "==> ${0##*/} has ended with status $status" >>"$log" || true
    exit "$status"
}

# confirm QUESTION: exits unless the answer is yes.
confirm() {
    local answer=''
    printf '%s [y/N] ' "$1" >&2
    read -r answer || echo >&2
    [[ ${answer,,} =~ ^y(es)?$ ]] || die "nothing was changed; --yes answers this question in advance"
}
