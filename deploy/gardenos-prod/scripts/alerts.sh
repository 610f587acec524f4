# shellcheck shell=bash
# Mail, and the agents' settings for alerts. Sourced after lib.sh.
# shellcheck disable=SC2154 # stack is set by lib.sh, and the array `smtp` by mailer

# header_text PLAIN TEXT: prints the text for a mail header. Unless it matches PLAIN, it is encoded (RFC 2047).
header_text() {
    local LC_ALL=C text size continuation separator=''
    text=${2//[[:cntrl:]]/ }
    printf -v continuation '[\x80-\xbf]'
    if [[ $text =~ ^$1$ && $text != *'=?'* && ${#text} -lt 900 ]]; then printf '%s' "$text" && return; fi
    while [ -n "$text" ]; do
        # An encoded word has room for 45 bytes, and must not split a character of UTF-8.
        for size in 45 44 43 42; do [[ ${text:size:1} =~ $continuation ]] || break; done
        printf '%s=?UTF-8?B?%s?=' "$separator" "$(printf '%s' "${text:0:size}" | base64)"
        text=${text:size} separator=$'\n '
    done
}

# deliver_mail SUBJECT TEXT: the password and the message reach curl through pipes, because all users can read arguments.
deliver_mail() {
    local scheme=smtp transport=ssl login=${smtp[user]}:${smtp[password]}
    # Implicit TLS on port 465, otherwise STARTTLS if offered. A password is never sent without TLS.
    [ -z "${smtp[user]}" ] || transport=ssl-reqd
    if [ "${smtp[port]}" = 465 ]; then scheme=smtps transport=''; fi
    login=${login//\\/\\\\} login=${login//\"/\\\"}
    # The agent stops the command after 20 s, and would then not show curl's error.
    {
        printf 'From: %s <%s>\nTo: %s\n' "$(header_text '[A-Za-z0-9 _-]*' "${smtp[name]}")" "${smtp[from]}" "${smtp[to]}"
        printf 'Subject: %s\nDate: %s\n' "$(header_text '[[:print:]]*' "$1")" "$(date -R)"
        printf 'MIME-Version: 1.0\nContent-Type: text/plain; charset=UTF-8\nContent-Transfer-Encoding: 8bit\n\n'
        printf '%s\n' "$2" | tr -d '\r' | fold -bs -w 900
    } | sed 's/$/\r/' | curl -sS --max-time 18 --mail-from "${smtp[from]}" --mail-rcpt "${smtp[to]}" -T - "$scheme://${smtp[host]}:${smtp[port]}" \
        -K <(echo "$transport" && { [ -z "${smtp[user]}" ] || printf 'user = "%s"\n' "$login"; })
}

# mailer ADDRESS: prints Bash code that defines deliver_mail with the SMTP_ settings. It needs no file of the stack, and
# so also runs in a container.
mailer() {
    local LC_ALL=C
    printf 'declare -A smtp=([to]=%q [host]=%q [port]=%q [from]=%q [name]=%q [user]=%q [password]=%q)\n' "$1" "$(setting SMTP_HOST)" \
        "$(setting_or SMTP_PORT 587)" "$(setting SMTP_ADMIN_EMAIL)" "$(setting SMTP_SENDER_NAME)" "$(setting SMTP_USER)" "$(setting SMTP_PASS)"
    declare -f header_text deliver_mail
}

# send_mail ADDRESS SUBJECT TEXT [COMMAND...]: COMMAND runs the client in a container.
send_mail() {
    local server from
    [ -n "$(setting SMTP_HOST)" ] || die "SMTP_HOST is empty: no mail can be sent"
    server=$(setting SMTP_HOST):$(setting_or SMTP_PORT 587) from=$(setting SMTP_ADMIN_EMAIL)
    [ -n "$from" ] || die "SMTP_ADMIN_EMAIL is empty: no mail can be sent without a sender"
    { mailer "$1" && printf 'deliver_mail %q %q\n' "$2" "$3"; } | "${@:4}" bash -s || die "$server did not accept a mail from $from to $1"
    say "$server accepted a mail from $from to $1"
}

has_loopback_mail_server() { [[ $(setting SMTP_HOST) =~ ^(localhost|127\.[0-9.]+|0\.0\.0\.0|\[?::1\]?)$ ]]; }

# nodes_can_mail: on one server, they reach neither its loopback address, nor a name from its /etc/hosts, nor a service in
# the network "services".
nodes_can_mail() {
    [ -n "$(setting ALERT_EMAIL)" ] && [[ $(setting SMTP_HOST) == *.* ]] && ! has_loopback_mail_server &&
        ! getent -s files hosts "$(setting SMTP_HOST)" >/dev/null
}

# alerts_mailer [--kubernetes]: prints the nodes' file send-alert, which is empty if they send no mail.
alerts_mailer() {
    [ -n "$(setting ALERT_EMAIL)" ] && { [ -n "${1:-}" ] || nodes_can_mail; } || return 0
    echo "# Written by scripts/configure, for garden.notify.command."
    mailer "$(setting ALERT_EMAIL)"
    # shellcheck disable=SC2016 # for the node's shell
    printf 'deliver_mail %q"$SUBJECT" "$(cat)"\n' "GardenOS on $(setting PUBLIC_HOST): "
}

# alerts_yml [--kubernetes]: prints the nodes' file 60-alerts.yml. Kubernetes has no scripts/watch, so the agents send the
# heartbeat there.
# shellcheck disable=SC2120 # only the overlay for Kubernetes has the argument
alerts_yml() {
    local webhook command='' heartbeat='' check=true
    webhook=$(setting ALERT_WEBHOOK)
    [ -z "$(alerts_mailer "$@")" ] || command='/bin/bash /etc/gardenos/agent/send-alert'
    if [ -n "${1:-}" ]; then
        heartbeat=$(setting HEARTBEAT_URL)
        [[ -z $heartbeat || $heartbeat == *://* ]] || heartbeat=http://$heartbeat
    elif [ -z "$webhook$command" ] && [ -n "$(setting ALERT_EMAIL)$(setting HEARTBEAT_URL)" ]; then
        # scripts/watch reports the findings, which the agents cannot know.
        check=false
    fi
    cat <<END
# Written by scripts/configure.
garden:
  notify:
    webhook: "$webhook"
    command: "$command"
    heartbeat: "$heartbeat"
    check: $check
END
}

# alerts_are_applied: whether scripts/configure has given the nodes the present settings.
alerts_are_applied() {
    alerts_yml | cmp -s - "$stack/runtime/postgres-1/60-alerts.yml" && alerts_mailer | cmp -s - "$stack/runtime/postgres-1/send-alert"
}
