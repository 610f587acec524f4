# shellcheck shell=bash disable=SC2154,SC2317 # test-hosts sets the variables, and calls most functions indirectly
# A year of one cluster, with the commands of the pages and one writer throughout. Each event begins with what the others have left.

replace_a_host() {
    lose node1
    fresh_hosts node4
    with_key node2 "$(block "$replace" 'The machine is gone')"
    move node2 node4 node4.bundle
    typed node4 "$(block "$replace" 'The machine is gone' 2)"
    node4_has_replaced_node1 5000 6432
    aim_writer
}

restore_to_a_time() {
    local page=how-to/restore-from-backup.md heading='Restore the whole cluster' time
    writer_continues
    time=$EPOCHREALTIME
    ask 'DROP TABLE orders'
    typed node2 "yes | $(block $page "$heading" | sed "s/'.*'/'$(date -u -d "@$time" '+%F %T.%6N+00')'/")"
    give_up_since "$time"
    wait_for 30 "the dropped table is back" ask 'TABLE orders'
    typed node2 "$(block $page "$heading" 2)"
}

story_year() {
    local backup
    say "the installation"
    production
    say "patch day"
    patch_day
    no_row_is_lost
    say "every secret is replaced"
    cp -r "$work/admin/garden" "$work/admin/outdated"
    change_every_secret /mnt/backups/2027
    no_row_is_lost
    kept_is_right
    cp "$work/admin/garden/backup.passphrase" "$work/admin/outdated"
    refuses 'is outdated' on client gardenctl check-kept /admin/outdated --backup /mnt/backups/2027
    backup=$(newest_backup)
    say "a host is replaced"
    replace_a_host
    no_row_is_lost
    say "a restore to a time"
    restore_to_a_time
    no_row_is_lost

    say "all hosts are lost"
    lose_all_hosts
    fresh_hosts node4 node5 node6
    admin "gardenctl init $spare --restore-from outdated --backup /mnt/backups/2027 --old-cluster-is-gone" >/dev/null
    docker cp "$work/admin/outdated/node4.bundle" "$network-node4:/root"
    refuses 'is outdated' on node4 bash -euc "$(block "$lost" '2. Join')"
    restore_hosts '1. Make' "$spare"
    has_old_protections "$backup"
    say "all hosts are lost again"
    lose_all_hosts
    fresh_hosts node1 node2 node3
    restore_hosts '1. Make' "$members"
    has_old_protections "$backup"
    stop_writer
}
