# shellcheck shell=bash
# Waits for as long as the stack makes progress, so that a slow server is not taken for a failed one. Sourced by lib.sh.

# Something that only looks like progress must not block a script forever.
wait_max_s=43200

# slowdown: prints how many processes compete for each core, and at least 1.
slowdown() { awk -v cores="$(nproc)" '{print ($1 > cores ? int($1 / cores) : 1)}' /proc/loadavg; }

# progress: prints what the containers have achieved: the WAL that they have restored and, while they are not healthy,
# their messages and the size of their data. Words with digits are removed, so that a repeated error is nothing new.
progress() {
    local name status
    docker ps --filter name=gardenos- --format '{{.Names}} {{.Status}}' | while read -r name status; do
        {
            docker logs --tail 50 "$name" 2>&1 | grep -oE 'restored log file "[0-9A-F]{24}"|current LSN: \S+'
            if [[ $status != *'(healthy)'* ]]; then
                docker logs --tail 200 "$name" 2>&1 | sed -E 's/[[:alnum:]]*[0-9][[:alnum:]]*//g'
                docker exec "$name" du -sB 16M /var/lib/postgresql/data
            fi
        } | sed "s/^/$name /"
    done
}

# wait_until SECONDS COMMAND...: repeats the command until it succeeds. Fails after that long without progress; on an
# overloaded server, the time is multiplied by the load per core.
wait_until() {
    local begin=$SECONDS sampled=$SECONDS stalls=0 achieved='' sample
    until "${@:2}" >/dev/null 2>&1; do
        if [ $((2 * (SECONDS - sampled))) -ge $(($1 * $(slowdown))) ]; then
            sample=$({ echo "$achieved"; progress 2>/dev/null || true; } | sort -u)
            if [ "$sample" = "$achieved" ]; then stalls=$((stalls + 1)); else stalls=0; fi
            achieved=$sample sampled=$SECONDS
            [ "$stalls" -lt 2 ] && [ $((SECONDS - begin)) -lt "$wait_max_s" ] || return 1
        fi
        sleep 1
    done
}

# until_true SECONDS WHAT COMMAND...: like wait_until, but reports the result, and exits after a failure.
until_true() {
    local begin=$SECONDS
    wait_until "$1" "${@:3}" || die "timed out after $((SECONDS - begin)) s, without progress; expected: $2"
    say "$2: after $((SECONDS - begin)) s"
}
