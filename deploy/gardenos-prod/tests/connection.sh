# shellcheck shell=bash
# A scenario of deploy/gardenos-prod/test-deploy: the operator loses the ssh connection in each step while an
# application writes, and later presses Ctrl-C. Sourced.
# shellcheck disable=SC2154,SC2016 # set by the test; for the shell of the host

# start_old_writer PSQL...: begins each write as PostgREST does, and records the acknowledged rows on the host.
start_old_writer() {
    docker exec --detach "$host" bash -c 'until [ -e /tmp/stop ]; do
            n=$((n + 1))
            if "$@" -c "begin isolation level read committed read write; insert into public.ledger values ($n); commit"; then echo "$n" >>/tmp/acknowledged; else echo "$n" >>/tmp/refused; fi
            sleep 0.5
        done' writer "$@"
}

# old_writer_lost_nothing DATABASE
old_writer_lost_nothing() {
    local acknowledged
    wait_until 60 "the old database refuses the writer" inside sh -c '[ "$(wc -l </tmp/refused)" -gt 3 ]'
    inside touch /tmp/stop
    acknowledged=$(inside cat /tmp/acknowledged)
    [ "$(new_sql 5000 "$1" 'select n from public.ledger order by 1')" = "$acknowledged" ] || die "the new cluster does not have exactly the acknowledged rows"
    echo "    BEGIN READ WRITE: all $(wc -l <<<"$acknowledged") acknowledged rows are in the new cluster; $(inside grep -c . /tmp/refused) later writes were refused"
}

# cut_in_each_step COMMAND...: kills the script `pid` with its ssh, and attaches again with the command.
cut_in_each_step() {
    local step
    for step in docker settings images backup etcd nodes haproxy restore supabase verify backups cutover publish; do
        await_step "$step"
        [ "$step" = docker ] || expect_said '^==> attached'
        runs "$pid" || break
        kill -9 -- "-$pid"
        wait "$pid" 2>/dev/null || true
        echo "    cut after the start of $step; the server is in $(inside cat /var/lib/gardenos/run/step 2>/dev/null || echo 'no step')"
        case $step in
            haproxy)
                wait_until 600 "the run waits for the operator" inside test -e /var/lib/gardenos/run/waiting
                ! inside grep 'is locked' /var/lib/gardenos/run/log || die "applications wait for the operator's machine"
                ;;
            publish) wait_until 600 "the run ends without the operator" inside test -e /var/lib/gardenos/run/status ;;
        esac
        in_background "$@"
    done
    wait "$pid" || { cat "$work/run.log" && die "the deployment fails"; }
    expect_said '^Addresses and files'
}

interrupted_by_operator() {
    local pid
    in_background deploy
    await_step restore
    kill -INT -- "-$pid"
    wait_until 600 "the script reports the end of the run" said 'the old database accepts writes'
    wait "$pid" || true
    tail -n 6 "$work/run.log" | sed 's/^/    /'
    old_takes_writes interrupted || die "the old database is still locked after Ctrl-C"
    nothing_writable || die "the new stack still runs after Ctrl-C"
}

lost_connection() {
    local pid
    start_old_server
    old_sql crm 'create table public.ledger(n int)'
    start_old_writer psql -U supabase_admin -d crm
    in_background deploy
    cut_in_each_step deploy
    old_writer_lost_nothing crm
    same_data
    succeeds deploy --rollback
    interrupted_by_operator
}
