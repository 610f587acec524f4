#!/bin/bash
# A substitute for every script and tool that a configuration file names. It logs its arguments, and imitates the
# program. `@ROOT@` is the root directory of the machine.
root=@ROOT@
{
    printf '%s' "${0#"$root"}"
    printf ' %s' "$@"
    printf ' (in %s; PGPASSFILE %s)\n' "${PWD#"$root"}" "${PGPASSFILE:+is set}"
} >>"$root/calls"
[ "${0##*/}" != envdir ] || { shift && exec "$@"; }
for word in "$@"; do
    case $word in
        --datadir=* | --pg1-path=*) data=${word#*=} ;;
        --connstring=*) source=${word#*=} ;;
    esac
done
case "${0##*/} $*" in
    *archive-push* | *wal-push*) exit 0 ;;
    *archive-get* | *wal-fetch* | *restore_command*) exit 1 ;;
esac
[ -n "$data" ] || exit 0
[ ! -e "$data" ] || echo "${0#"$root"} finds that the data directory exists" >>"$root/calls"
if [ -n "$source" ]; then
    exec pg_basebackup -D "$data" -d "$source" -X stream -c fast
fi
initdb -D "$data" -U "$(cat "$root/superuser")" -A trust -E UTF8 --locale=C.UTF-8 -k || exit
printf 'host %s all all md5\n' all replication >>"$data/pg_hba.conf"
postgres --single -D "$data" postgres <"$root/roles.sql"
