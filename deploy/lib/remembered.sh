# shellcheck shell=bash
# What the deployment of GardenOS remembers on the operator's machine: the last host, and the options of each host.
# Sourced by deploy-gardenos-prod-to-hetzner.sh and setup-local-for-hetzner-gardenos.sh.

memory=${XDG_CONFIG_HOME:-$HOME/.config}/gardenos

last_host() { cat "$memory/last-host" 2>/dev/null || true; }

# remembered HOST NAME: prints the value of an option, or nothing.
remembered() { sed -n "s/^$2=//p" "$memory/hosts/${1#*@}" 2>/dev/null || true; }

# remember HOST NAME...: saves the values of these variables.
remember() {
    local name
    mkdir -p "$memory/hosts"
    for name in "${@:2}"; do printf '%s=%s\n' "$name" "${!name}"; done >"$memory/hosts/${1#*@}"
    printf '%s\n' "$1" >"$memory/last-host"
}
