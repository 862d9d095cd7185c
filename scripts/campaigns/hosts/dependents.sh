# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands, and fleet.sh sets its variables.
# Sourced by scripts/campaigns/hosts/run, after fleet.sh. Checks when the units and cron jobs of web1 start and stop.

install_dependents() {
    on web1 <<'END'
echo COLOR=blue >/mnt/zk/app.env
touch /mnt/zk/paused
cd /etc/systemd/system
# unit FILE LINE…
unit() { printf '%s\n' "${@:2}" '[Install]' "WantedBy=${TARGET:-multi-user}.target" >"$1"; }
record=('[Service]' EnvironmentFile=-/mnt/zk/app.env "ExecStart=sh -c 'echo %p \$COLOR >>/share/starts; exec sleep inf'")
unit settings.service '[Unit]' RequiresMountsFor=/mnt/zk "${record[@]}"
unit implicit@.service "${record[@]}" WorkingDirectory=/mnt/zk/jobs
unit paused.service '[Unit]' 'RequiresMountsFor = /var "/mnt/zk/paused"' 'ConditionPathExists=!/mnt/zk/paused' "${record[@]}"
unit stopped.service '[Unit]' RequiresMountsFor=/mnt/zk '[Service]' 'ExecStart=sleep inf'
TARGET=paths unit dropin.path '[Path]' Unit=plain.service
mkdir dropin.path.d
printf '[Path]\nPathChanged=/mnt/zk/deny\n' >dropin.path.d/path.conf
TARGET=paths unit named@.path '[Path]' Unit=plain.service PathChanged=%f
TARGET=sockets unit early.socket '[Unit]' RequiresMountsFor=/mnt/zk '[Socket]' ListenStream=/run/early Service=stopped.service
systemctl --quiet enable --now early.socket settings 'implicit@a\x2db' paused stopped dropin.path named@mnt-zk-deny.path
END
    start_transient
    have_started
}

start_transient() {
    on web1 systemd-run --quiet --no-block --unit transient --property RequiresMountsFor=/mnt/zk \
        --property EnvironmentFile=-/mnt/zk/app.env "sh -c 'echo transient \$COLOR >>/share/starts; exec sleep inf'"
}

starts_are() { diff <(sort "$share/starts") <(printf '%s blue\n' "$@"); }

# Checks that each unit has started once, with its settings.
have_started() {
    within 90 starts_are implicit settings transient
    rm "$share/starts"
    within 60 on web1 'for unit in dropin.path named@mnt-zk-deny.path early.socket paths.target; do systemctl is-active $unit; done'
    all_work
}

late_link() {
    step "after a boot without a link, units start with their settings and conditions, and logins do not wait"
    shut_down web1
    cut_off "${replicas[@]}"
    power_on web1
    within 60 on web1 systemctl is-active systemd-user-sessions
    start_transient
    sleep 8
    reconnect "${replicas[@]}"
    have_started
}

reboot_web1() {
    shut_down web1
    power_on web1
    start_transient
}

failing_boot() {
    step "units start after a mount whose first starts at boot fail"
    with_failing_starts reboot_web1
    have_started
}

# never_empty COMMAND…: checks that programs see the tree or an error while the command runs.
never_empty() {
    on web1 systemd-run --quiet --unit looker \
        "perl -e 'until (!-e q(/mnt/zk/@status) && \$!{ENOENT}) { select undef, undef, undef, 0.005 }'"
    "$@"
    have_started
    on web1 'systemctl --quiet is-active looker; systemctl stop looker'
}

kill_mount() { on web1 systemctl kill --kill-whom main --signal KILL "$unit"; }

# with_failing_starts COMMAND…: makes the next starts of the mount fail.
with_failing_starts() {
    on web1 'echo OPTIONS=invalid >>/etc/znodefs/mount-mnt-zk.conf; journalctl --quiet --lines 1 --cursor-file /var/cursor >/dev/null'
    "$@"
    within 60 on web1 "[ \$(journalctl --cursor \$(</var/cursor) --unit $unit | grep -c 'Failed to start') -ge 3 ]"
    on web1 'sed -i /=invalid/d /etc/znodefs/mount-mnt-zk.conf; rm /var/cursor'
}

crashes() {
    step "a killed mount gives errors until it is back, also if starts fail"
    on web1 systemctl --quiet stop stopped
    never_empty kill_mount
    never_empty with_failing_starts kill_mount
}

restarts_of_units() {
    step "the services that ran return after failed starts, and after a restart of the mount unit"
    with_failing_starts on web1 systemctl --no-block restart "$unit"
    have_started
    on web1 systemctl restart mnt-zk.mount
    have_started
    on web1 '! systemctl --quiet is-active stopped'
}

canceled_stop() {
    step "after the start of a unit has canceled a stop of the mount, units still restart with it"
    on web1 systemd-run --quiet --property RequiresMountsFor=/mnt/zk --property "'ExecStop=sleep 5'" sleep inf
    on web1 "systemctl --no-block stop $unit"
    within 30 on web1 '! systemctl is-active settings transient "implicit@*"'
    on web1 "systemctl start report multi-user.target paths.target sockets.target"
    start_transient
    have_started
    on web1 systemctl restart "$unit"
    have_started
}

holds() { [ "$(holder)" = "$1" ]; }

partition() {
    local host
    step "the daemon of a host that is cut off ends before another starts, and needrestart does not wait"
    host=$(holder)
    on "$host" 'systemctl stop report.timer report'
    cut_off "$host"
    within 60 holds "$(tr 12 21 <<<"$host")"
    on "$host" 'cd /usr/bin; cp dash new; mv new dash'
    LIMIT=60 on "$host" 'needrestart -l -r a >/dev/null'
    reconnect "$host"
    on "$host" systemctl start report.timer
    all_work
}

# cron_jobs COMMAND…: starts each command once on web1.
cron_jobs() {
    printf '@reboot app %s\n' "$@" | on web1 'cat >/etc/cron.d/jobs; rm -f /run/crond.reboot; systemctl restart cron'
}

holders_at_shutdown() {
    local kind
    step "at shutdown, cron jobs and units without a dependency end before their locks"
    on web1 install /dev/stdin /usr/local/bin/job <<'END'
#!/bin/bash
[ "$1" != mkdir ] || mkdir "/mnt/zk/jobs/job@pid=$$"
trap 'sleep "$2"; echo held >"/mnt/zk/jobs/end-$1"; exit' TERM
touch "/share/job-$1"
while :; do sleep 1; done
END
    cron_jobs 'flock /mnt/zk/jobs/cron.lock /usr/local/bin/job flock 3' '/usr/local/bin/job mkdir 5'
    on web1 systemd-run --quiet flock --no-fork /mnt/zk/jobs/unit.lock /usr/local/bin/job unit 15
    within 60 ls "$share"/job-{flock,mkdir,unit}
    on web1 rm /etc/cron.d/jobs
    shut_down web1
    for kind in flock mkdir unit; do [ "$(admin get --sync /jobs/end-$kind)" = held ]; done
    power_on web1
    all_work
}

# Cuts web1 off, and lets the kernel queue the mkdir of a unit behind that of a cron job. Recent kernels let a signal
# end that, so the unit also has a call in its stop.
queue_calls() {
    on web1 'systemctl stop report.timer report'
    cut_off web1
    within 60 shows web1 "$unit" suspended
    cron_jobs 'mkdir /mnt/zk/jobs/first'
    within 60 on web1 pgrep -x mkdir
    on web1 rm /etc/cron.d/jobs
    on web1 systemd-run --quiet --property RequiresMountsFor=/mnt/zk --property "'ExecStop=rmdir /mnt/zk/jobs/second'" \
        mkdir /mnt/zk/jobs/second
    within 60 on web1 '[ $(pgrep -cx mkdir) = 2 ]'
}

stops_in_outage() {
    step "in an outage, waiting calls delay neither a restart of the mount nor a shutdown"
    queue_calls
    LIMIT=60 on web1 systemctl restart "$unit"
    reconnect web1
    on web1 systemctl start report.timer
    all_work
    queue_calls
    shut_down web1
    power_on web1
    all_work
}

# The cases up to late_link run on a host that has not booted since its upgrade.
dependents() {
    set_up_with_last_release
    upgrade_all
    install_dependents
    crashes
    restarts_of_units
    canceled_stop
    partition
    late_link
    failing_boot
    holders_at_shutdown
    stops_in_outage
}
