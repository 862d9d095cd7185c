# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands, and machines.sh sets its variables.
# Sourced by scripts/campaigns/hosts/run. Runs docs/services.md on two hosts of a closed ensemble, through one event after another.
# web1 joins with the last release, and web2 with this one.

read -ra replicas <<<"${REPLICAS:-zk1 zk2 zk3}"
webs=(web1 web2)
share=$machines/share
prod=$machines/prod
unit=znode-mount@mnt-zk
escaped="'znode-mount@srv-app\\x2dconfig'"

step() { echo "+ $* (at $SECONDS s)"; }
admin() { ZNODE_CONFIG=$prod/client.conf "$(root_of zk1)/usr/bin/znode" "$@"; }
install_package() { on "$1" dpkg --install "/packages/$2.deb" </dev/null >/dev/null; }
join() { on "$1" znode ensemble join "${@:2}" - <"$prod/$1.bundle" >/dev/null; }
pid() { on "$1" systemctl show --value --property MainPID "$2"; }
has_other_pid() { [[ $(pid "$1" "$2") != @(0|"$3") ]]; }
shows() { [[ $(on "$1" systemctl show --value --property StatusText "$2") = *"$3"* ]]; }
answers() { [ "$(curl --noproxy '*' --silent --max-time 5 --output /dev/null --write-out '%{http_code}' "http://$1/")" = "$2" ]; }
holder() { cat "$share/holder"; }

# page_as_script PAGE: prints a script that writes the files of a page of the guide, and runs its commands.
page_as_script() {
    awk '/^```/ { if (file) print "END"; file = ""; is_shell = /sh$/; next }
        /^# \/etc\// { file = $2; print "install -D -m 644 /dev/stdin " file " <<\"END\"" }
        file || is_shell' "$1"
}

# The programs take a second lock, on the shared disk. If that fails, the lock of the mount has two holders.
install_services() {
    on "$1" install /dev/stdin /usr/local/bin/worker <<'END'
#!/bin/bash
exec 8>>/share/worker
flock --nonblock 8 || echo "worker on $HOSTNAME" >>/share/overlaps
trap 'sleep 3; echo "$HOSTNAME" >/mnt/zk/jobs/last; exit' TERM
while echo "$HOSTNAME" | dd of=/mnt/zk/jobs/alive status=none; do
    echo "$HOSTNAME" >/share/holder.new && mv /share/holder.new /share/holder
    sleep 1
done
END
    on "$1" install /dev/stdin /usr/local/bin/report <<'END'
#!/bin/bash
flock --nonblock --conflict-exit-code 9 /share/report sleep 2
[ $? -ne 9 ] || echo "report on $HOSTNAME" >>/share/overlaps
touch /share/reported
END
    on "$1" <<'END'
cd /etc/systemd/system
mkdir worker.service.d
printf '[Service]\nProtectSystem=strict\nPrivateTmp=yes\nReadWritePaths=/mnt/zk /share\n' >worker.service.d/share.conf
# A path unit whose author has not read the guide.
printf '[Path]\nPathChanged=/mnt/zk/deny\n[Install]\nWantedBy=paths.target\n' >plain.path
printf '[Unit]\nStartLimitIntervalSec=0\n[Service]\nExecStart=touch /share/plain-%%H\n' >plain.service
systemctl --quiet enable --now plain.path
END
    page_as_script docs/services.md | on "$1" 2>/dev/null
}

# Checks that all services work, and leaves the deny list in force.
all_work() {
    local host
    for host in "${webs[@]}"; do
        within 120 answers "$host" 403
        within 60 on "$host" 'for unit in worker report.timer deny.service plain.path; do systemctl is-active $unit; done'
        on "$host" '! journalctl --boot --quiet --grep "ordering cycle"'
    done
    rm -f "$share"/{holder,reported,plain-*}
    admin set /deny/all.conf '' >/dev/null
    for host in "${webs[@]}"; do within 60 answers "$host" 200; done
    admin set /deny/all.conf 'deny all;' >/dev/null
    for host in "${webs[@]}"; do within 60 answers "$host" 403; done
    within 90 ls "$share"/{holder,reported,plain-web1,plain-web2}
    if grep --no-messages . "$share/overlaps"; then false; fi
}

# takes_over HOST COMMAND…: checks that a command replaces the mount's process, and keeps its session and services.
takes_over() {
    local mount before state='cat /mnt/zk/@status/session; systemctl show --property MainPID worker nginx'
    mount=$(pid "$1" $unit) before=$(on "$1" "$state")
    "${@:2}"
    has_other_pid "$1" $unit "$mount"
    [ "$(on "$1" "$state")" = "$before" ]
}

set_up_with_last_release() {
    local host
    step "the replicas and web1 join with the last release"
    create "${replicas[@]}" "${webs[@]}"
    for host in "${replicas[@]}" web1; do install_package "$host" old; done
    admin ensemble init "$prod" "${replicas[@]}" >/dev/null
    for host in "${replicas[@]}"; do join "$host"; done
    for host in "${webs[@]}"; do admin ensemble add "$prod" "$host" --write >/dev/null; done
    join web1 --mount /mnt/zk
    join web1 --mount /srv/app-config
    on web1 'sed -i s/allow_other/allow_other,ro/ /etc/znodefs/mount-srv-*; mkdir /srv/app-config/held@eph'
    on web1 'mkdir /mnt/zk/deny; echo "deny all;" >/mnt/zk/deny/all.conf'
    install_services web1
    within 60 holder
}

upgrade_all() {
    local host
    step "the upgrade asks nothing, keeps the locks, and applies the settings of any mountpoint"
    for host in "${replicas[@]}"; do
        install_package "$host" new
        within 60 admin ensemble status --all
    done
    takes_over web1 install_package web1 new
    on web1 'touch /srv/app-config/f 2>&1 | grep -q Read-only; test -d /srv/app-config/held'
    takes_over web1 join web1 --mount /mnt/zk -o metrics=0.0.0.0:7001
    install_package web2 new
    join web2 --mount /mnt/zk -o metrics=0.0.0.0:7001
    install_services web2
    all_work
}

reboot_holder() {
    local host
    step "a reboot stops the holder of a lock before its mount"
    host=$(holder)
    shut_down "$host"
    [ "$(admin get --sync /jobs/last)" = "$host" ]
    power_on "$host"
    all_work
    on web1 "systemctl --quiet is-active $escaped; runuser -u app touch /srv/app-config/jobs/f 2>&1 | grep -q Read-only"
}

boot_before_replicas() {
    local host
    step "after a power cut of all hosts, the services wait 80 s for the replicas, and logins do not"
    power_cut "${replicas[@]}" "${webs[@]}"
    power_on "${webs[@]}"
    for host in "${webs[@]}"; do
        within 60 on "$host" systemctl is-active systemd-user-sessions
        within 30 shows "$host" $unit 'waiting for the first connection'
    done
    sleep 80
    for host in "${webs[@]}"; do
        answers "$host" 000
        LIMIT=30 on "$host" 'df /mnt/zk; cat /mnt/zk/@status/problems; systemctl daemon-reload' >/dev/null
    done
    on web1 "journalctl --boot --priority warning --unit $unit | grep -q 'cannot connect'"
    step "a host shuts down while its services wait"
    shut_down web2
    power_on web2 "${replicas[@]}"
    all_work
}

outage() {
    local host mount
    step "an outage is no hang, and a reload of nginx in it keeps the deny list"
    mount=$(pid web1 $unit)
    for host in "${replicas[@]}"; do on "$host" systemctl stop znoded; done
    on web1 'kill -HUP $(cat /run/nginx.pid)'
    sleep 45
    answers web1 403
    LIMIT=30 on web1 systemctl daemon-reload
    for host in "${replicas[@]}"; do on "$host" systemctl start znoded; done
    all_work
    [ "$(pid web1 $unit)" = "$mount" ]
}

# restarts HOST COMMAND: checks that the command makes the services of a host start again.
restarts() {
    local nginx
    nginx=$(pid "$1" nginx)
    on "$@"
    within 120 has_other_pid "$1" nginx "$nginx"
    all_work
}

faults_of_the_mount() {
    local standby mount replica
    step "the services restart with a mount that crashes, is restarted, or hangs"
    restarts "$(holder)" systemctl kill --kill-whom main --signal KILL $unit
    restarts "$(holder)" systemctl restart $unit
    # The holder would keep its second lock while it cannot work.
    standby=$(holder | tr 12 21)
    takes_over "$standby" on "$standby" systemctl reload $unit
    restarts "$standby" systemctl kill --kill-whom main --signal STOP $unit
    on "$standby" "journalctl --boot --unit $unit | grep -qi watchdog"

    step "SIGHUP and a pause of the machine end nothing"
    mount=$(pid "$standby" $unit) replica=$(pid zk1 znoded)
    on "$standby" systemctl kill --signal HUP $unit
    on zk1 systemctl kill --signal HUP znoded
    on "$standby" systemctl stop report.timer report
    pause "$standby" 45
    on "$standby" systemctl start report.timer
    all_work
    [ "$(pid "$standby" $unit) $(pid zk1 znoded)" = "$mount $replica" ]
}

maintenance() {
    step "needrestart takes the mounts over"
    on web1 'cd /usr/bin; cp znode-mount new; mv new znode-mount'
    takes_over web1 on web1 'needrestart -l -r a >/dev/null'
    on web1 '! needrestart -l -b | grep znode'

    step "all services return after a removal and an installation"
    on web1 'dpkg --remove znodefs >/dev/null; ! systemctl --quiet is-active worker nginx'
    install_package web1 new
    on web1 systemctl --quiet is-active "$escaped"
    on zk1 'dpkg --remove znodefs >/dev/null'
    install_package zk1 new
    within 60 admin ensemble status --all
    all_work
}

has_result() { [[ $(curl --noproxy '*' --silent 127.0.0.1:9090/api/v1/query --data-urlencode "query=$1") = *'"value"'* ]]; }
fires() { within 120 has_result "ALERTS{alertname='$1', alertstate='firing'}"; }

start_prometheus() {
    cp docs/prometheus/alerts.yml "$machines"
    {
        echo 'global: { scrape_interval: 3s, evaluation_interval: 3s }'
        sed -n '/^```yaml/,/^```/{/^```/!p}' docs/monitoring.md
    } >"$machines/prometheus.yml"
    env --chdir "$machines" prometheus --config.file prometheus.yml --storage.tsdb.path data \
        --web.listen-address 127.0.0.1:9090 &>"$machines/prometheus.log" &
}

monitoring() {
    local host query
    step "Prometheus scrapes the fleet as the guide says, and alerts"
    # A worker that an outage has ended may have lost its last write, which its mount reports as a problem.
    for host in "${webs[@]}"; do on "$host" "systemctl stop worker; systemctl restart $unit"; done
    for host in "${replicas[@]}"; do
        grep ^metricsProvider docs/monitoring.md | on "$host" 'cat >>/etc/znodefs/zoo.cfg; systemctl restart znoded'
        within 60 admin ensemble status --all
    done
    within 60 admin ensemble mounts "$prod"
    within 30 shows web1 $unit 'connected to'
    within 30 on zk1 'systemctl status znoded | grep -E "Status: .(leader|follower|standalone)"'
    start_prometheus
    within 90 has_result 'sum(znodefs_mount_connected) == 2 and on () server_state'
    on web2 'curl --silent 127.0.0.1:7001/metrics' | promtool check metrics
    grep -oP '"expr": "\K[^"]*znodefs_mount[^"]*' docs/prometheus/dashboard.json | while read -r query; do
        within 30 has_result "$query"
    done
    shut_down web2
    { admin ensemble mounts "$prod" 2>&1 || true; } | grep 'web2 .* no mount'
    shut_down "${replicas[@]}"
    fires ZnodefsMountDown
    fires ZnodefsMountDisconnected
}

fleet() {
    set_up_with_last_release
    upgrade_all
    reboot_holder
    boot_before_replicas
    outage
    faults_of_the_mount
    maintenance
    monitoring
}
