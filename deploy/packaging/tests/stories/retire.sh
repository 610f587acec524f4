# shellcheck shell=bash disable=SC2154,SC2317 # test-hosts sets the variables, and calls most functions indirectly
# A host leaves without a successor, and what the commands refuse.

# The agent keeps its connections to etcd, but no longer responds at the address that the others know.
agent_is_unreachable() {
    on node3 systemctl stop garden-etcd
    on node3 sed -i.before 's/listen: .*:8008.*/listen: 127.0.0.1:8008/' /etc/garden-agent/patroni.yml
    on node3 systemctl restart garden-agent
    wait_for 60 "node3 has its key" etcdctl_has node2 members/node3
    refuses 'the agent of node3 still runs' with_key node2 'gardenctl replace node3 --with node3=10.0.0.13 --ca-key -'
    on node3 sh -c 'cd /etc/garden-agent; mv patroni.yml.before patroni.yml; systemctl restart garden-etcd garden-agent'
}

etcdctl_has() { [ -n "$(etcdctl_on "$1" get "/service/garden/$2")" ]; }

# The first line that the command prints says that it has the turn, unless it must wait.
killed_with_turn() {
    on "$1" sh -c 'strace -o /run/calls -P /run/said -e inject=write:signal=KILL gardenctl patch >/run/said' || true
    etcdctl_has "$1" patch
}

story_retire() {
    three_hosts
    wait_for 60 "node2 leads" lead node2
    wait_for 60 "both standbys are synchronous" are_synchronous node2 2
    say "refusals"
    patch_is_refused
    refuses 'node3 is running' on node2 gardenctl retire node3
    refuses 'knows no host node7' on node2 gardenctl retire node7
    agent_is_unreachable
    wait_for 60 "both standbys are synchronous" are_synchronous node2 2

    say "a host leaves in the middle of its patch day"
    typed node3 "$outdate"
    wait_for 60 "its command is killed when it has the turn" killed_with_turn node3
    refuses 'node3 has been patching' on node2 gardenctl roll --all --force
    typed node3 "$(block "$replace" 'Remove a member')"
    wait_for 10 "nothing runs there" no on node3 pgrep -x 'garden-agent|postgres|etcd'
    check "nor would after a reboot" no on node3 systemctl is-enabled garden-agent
    typed node2 "kill-at-each line $(block "$replace" 'Remove a member' 2)"
    shown node2
    lose node3
    check "its turn has ended" no_turn node2
    check "etcd has two votes" voters_are node2 node1 node2
    wait_for 30 "etcd3.hosts lacks it" no on node1 grep -F 10.0.0.3:2379 /etc/garden-agent/patroni.yml
    all_accept_writes 5000 6432

    say "patch day of two hosts"
    typed node1 "$outdate"
    refuses 'etcd has no majority without this host' on node1 gardenctl patch
    typed node1 'gardenctl patch --accept-outage'
    shown node1
    all_accept_writes 5000 6432
}
