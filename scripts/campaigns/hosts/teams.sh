# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands, and fleet.sh sets its variables.
# Sourced by scripts/campaigns/hosts/run, after fleet.sh. Two services and the host's own mount on web1, as docs/teams.md says.
# web2 waits for their locks while their keys change.

# as USER COMMAND
as() { on web1 "cd /; runuser -u $1 -- sh -c '$2'"; }
is_locked() { [ "$(as "$1" "flock -n -E 7 /run/$1/lock true; echo \$?")" = 7 ]; }

# teams_work TEAM…
teams_work() {
    local team
    within 60 on web1 'timeout 5 sh -c "date >/mnt/zk/of-the-host"'
    for team; do
        within 60 as "$team" "echo $team >/run/$team/name"
        [ "$(as "$team" "znode get /$team/name")" = "$team" ]
        as "$team" '! znode get /of-the-host 2>/dev/null'
        as app "! ls /run/$team 2>/dev/null"
        on web1 "! cat /mnt/zk/$team/name 2>/dev/null"
    done
}

# start_job HOST UNIT FILE [OPTION…]: runs a job under the lock of a file. It ignores SIGTERM, and notes if another one still runs.
start_job() {
    on "$1" "install /dev/stdin /usr/local/bin/job; systemd-run --quiet --unit $2 ${*:4} znode fs flock $3 /usr/local/bin/job $2" <<'END'
#!/bin/sh
trap '' TERM
umask 0
exec 8>>"/share/${1%-*}"
flock --nonblock 8 || echo "$1" >>/share/overlaps
touch "/share/$1"
exec sleep infinity
END
}

# still_waits NAME: succeeds if the job NAME-holder runs, and NAME-waiter has not started.
still_waits() { on web1 systemctl --quiet is-active "$1-holder" && [ ! -e "$share/$1-waiter" ]; }

# contend NAME FILE ZNODE [OPTION…]: starts a job on web1, and a waiter for its lock on web2.
contend() {
    start_job web1 "$1-holder" "$2" "${@:4}"
    within 30 test -e "$share/$1-holder"
    start_job web2 "$1-waiter" "/mnt/zk$3"
    within 30 on web2 "znode locks $3 | grep waits"
}

change_keys() {
    local key
    step "web1 leaves a group, beside a job that holds a lock"
    admin ensemble add "$prod" web2 --write --group web,billing >/dev/null
    join web2 --mount /mnt/zk
    admin access /db --write db >/dev/null
    admin access /web --write web >/dev/null
    admin ensemble add "$prod" web1 --write --group db,web >/dev/null
    join web1
    contend host /mnt/zk/web/lock /web/lock
    on web1 'systemd-run --quiet --unit db flock /mnt/zk/db/lock sleep infinity'
    within 30 on web1 'znode locks /db | grep holds'
    admin ensemble add "$prod" web1 --new-key --write --group web >/dev/null
    { admin ensemble revoke "$prod" web1 --older 2>&1 || true; } | grep 'uses an older key: web1'
    join web1 2>&1 | grep 'may not take the lock /db/lock'
    admin ensemble revoke "$prod" web1 --older
    on web1 'systemctl stop db; ! ls /mnt/zk/db 2>/dev/null'
    still_waits host

    step "a service gets a new key, beside a job that holds a lock"
    contend service /run/billing/job /billing/job --uid billing
    admin ensemble add "$prod" billing-1 --new-key --service --group billing >/dev/null
    on web1 znode ensemble join --user billing - <"$prod/billing-1.bundle"
    admin ensemble revoke "$prod" billing-1 --older
    teams_work billing
    still_waits service

    step "the service leaves, and so does one whose user is already deleted"
    key=/etc/znodefs/users/$(on web1 id -u billing)
    on web1 znode ensemble leave --user billing
    within 30 test -e "$share/service-waiter"
    still_waits host
    on web1 "test ! -e $key && ! mkdir /run/billing/lock 2>/dev/null"
    on web1 '! find /etc /run/systemd/generator* -name "*run-billing*" | grep .'
    on web1 'userdel --force search 2>/dev/null; znode ensemble leave --user "$(ls /etc/znodefs/users)"'
    on web1 '! grep -E " /run/(billing|search) " /proc/mounts'

    step "web1 is revoked, and its job ends before the waiter starts"
    admin ensemble revoke "$prod" web1
    within 5 test -e "$share/host-waiter"
    [ ! -e "$share/overlaps" ]
}

teams() {
    local host team before
    step "web1 mounts the tree, and a directory for each of two services"
    create "${replicas[@]}" web1 web2
    for host in "${replicas[@]}" web1 web2; do install_package "$host" new; done
    admin ensemble init "$prod" "${replicas[@]}" >/dev/null
    for host in "${replicas[@]}"; do join "$host"; done
    admin ensemble add "$prod" web1 --write >/dev/null
    join web1 --mount /mnt/zk
    for team in billing search; do
        on web1 "useradd $team"
        admin ensemble add "$prod" $team-1 --service --group $team >/dev/null
        within 60 admin access /$team --write $team
        on web1 znode ensemble join --user $team --mount /run/$team --path /$team - <"$prod/$team-1.bundle" >/dev/null
    done
    teams_work billing search
    as search '! ls /run/billing 2>/dev/null && ! znode get /billing/name 2>/dev/null'
    within 30 admin ensemble mounts "$prod"

    step "web1 reboots"
    shut_down web1
    power_on web1
    teams_work billing search

    step "an upgrade replaces the processes, and keeps a lock"
    on web1 'systemd-run --quiet --uid billing flock /run/billing/lock sleep infinity'
    within 30 is_locked billing
    before=$(pid web1 znode-mount@run-billing)
    install_package web1 new
    has_other_pid web1 znode-mount@run-billing "$before"
    is_locked billing
    teams_work billing search

    step "a revocation ends one service"
    admin ensemble revoke "$prod" search-1 >/dev/null
    within 60 as search 'timeout 5 touch /run/search/late 2>&1 | grep revoked'
    is_locked billing
    teams_work billing
    join web1 --mount /mnt/zk
    change_keys
}
