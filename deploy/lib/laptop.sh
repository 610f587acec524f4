# shellcheck shell=sh
# What deploy-gardenos-prod-to-hetzner.sh and setup-local-for-hetzner-gardenos.sh share. Both run on the operator's
# machine, so they use only a POSIX shell and the programs that macOS ships.
# shellcheck disable=SC2154 # host and ssh_config are set by those scripts

say() { printf '==> %s\n' "$*"; }

die() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

usage() { sed -n -e 1d -e '/^# shellcheck/q' -e '/^#/!q' -e 's/^# \{0,1\}//p' "$0"; }

# confirmed QUESTION
confirmed() {
    printf '%s Type yes: ' "$1" >&2
    read -r answer && [ "$answer" = yes ]
}

# shellcheck disable=SC2120 # only one of the scripts passes options
sha256() { if command -v sha256sum >/dev/null; then sha256sum "$@"; else shasum -a 256 "$@"; fi; }

our_ssh() { ssh ${ssh_config:+-F} ${ssh_config:+"$ssh_config"} -o BatchMode=yes -o ConnectTimeout=30 -o ServerAliveInterval=15 "$@"; }
on_host() { our_ssh -- "$host" "$@"; }

# hide_from_git FILE: for a file with secrets, which need not exist yet.
hide_from_git() (
    name=$(basename -- "$1")
    CDPATH='' cd -- "$(dirname -- "$1")"
    prefix=$(git rev-parse --show-prefix 2>/dev/null) || return 0
    if git --literal-pathspecs ls-files --error-unmatch -- "$name" >/dev/null 2>&1; then
        echo "warning: git tracks $name, which has secrets: run git rm --cached $name" >&2
    elif ! git check-ignore -q "./$name"; then
        excluded=$(git rev-parse --git-path info/exclude)
        mkdir -p "$(dirname "$excluded")"
        printf '\n/%s\n' "$prefix$name" | sed 's/[[*?\\ ]/\\&/g' >>"$excluded"
        if git check-ignore -q "./$name"; then
            echo "    git now ignores $name, through $excluded"
        else
            echo "warning: git would add $name, which has secrets: remove the rule with ! that matches it from .gitignore" >&2
        fi
    fi
)

# The last host, and the options of each host.
memory=${XDG_CONFIG_HOME:-$HOME/.config}/gardenos

last_host() { cat "$memory/last-host" 2>/dev/null || true; }

# remembered HOST NAME: prints the value of an option, or nothing.
remembered() { sed -n "s/^$2=//p" "$memory/hosts/${1#*@}" 2>/dev/null || true; }

# assignments NAME...: prints these variables as NAME=VALUE.
assignments() { for name in "$@"; do eval "printf '%s=%s\\n' $name \"\$$name\""; done; }

# remember NAME...: saves the host, and the values of these variables for it.
remember() {
    mkdir -p "$memory/hosts"
    assignments "$@" >"$memory/hosts/${host#*@}"
    printf '%s\n' "$host" >"$memory/last-host"
}
