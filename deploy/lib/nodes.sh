# shellcheck shell=bash
# What the tests of the packages and of the Ansible role share. Sourced after common.sh, not run.
# shellcheck disable=SC2154 # network is set by the test

# on NODE COMMAND...
on() { docker exec -i "$network-$1" "${@:2}" </dev/null; }

# check FAILURE COMMAND...
check() { "${@:2}" || die "$1"; }
