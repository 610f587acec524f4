# shellcheck shell=bash
# Finds the programs that are installed. Sourced, not run.

# program NAME: prints its path. Debian keeps servers in sbin, which is not in an ordinary user's PATH.
program() { PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin type -P "$1"; }

# postgres_major DIR: prints the major version of the PostgreSQL server in this directory.
postgres_major() { "$1/postgres" --version | sed -n 's/^postgres (PostgreSQL) \([0-9]*\).*/\1/p'; }

# installed_postgres: prints the directory in GARDEN_POSTGRES, or else that of the newest supported PostgreSQL in the
# places of Debian and RHEL, or else that of a supported one in PATH.
installed_postgres() {
    local server dir
    if [ -n "${GARDEN_POSTGRES:-}" ]; then
        echo "$GARDEN_POSTGRES"
        return
    fi
    for server in /usr/{lib/postgresql/,pgsql-}{19..14}/bin/postgres; do
        [ -x "$server" ] || continue
        dirname "$server"
        return
    done
    server=$(program postgres) || return
    dir=$(dirname "$(realpath "$server")")
    [[ $(postgres_major "$dir") = 1[4-9] ]] && echo "$dir"
}

# etcd_minor PROGRAM: prints its version, such as 3.5.
etcd_minor() { "$1" --version | sed -n 's/^etcd Version: \([0-9]*\.[0-9]*\).*/\1/p'; }
