# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands, and fleet.sh sets its variables.
# Sourced by scripts/campaigns/hosts/run, after fleet.sh. Checks what the daemon of a unit sees, and how the unit ends. The unit
# on web1 was copied from the guide before the upgrade.

# Records its signals. With /share/cleans it takes a second to exit after SIGTERM, and otherwise it dies of that.
install_recorder() {
    on web1 install /dev/stdin /usr/local/bin/worker <<'END'
#!/usr/bin/perl
open my $log, '>', '/share/signals' or die;
$SIG{TERM} = sub { syswrite $log, "TERM\n"; $ends = 1 } if -e '/share/cleans';
syswrite $log, "PIPE $SIG{PIPE}\n";
sleep 1 until $ends;
select undef, undef, undef, 0.1 for 1 .. 10;
END
}

# stops_with SIGNALS: starts and stops the unit, which must not fail, and checks what its daemon has recorded.
stops_with() {
    rm -f "$share/signals"
    on web1 'systemctl daemon-reload; systemctl start worker'
    within 60 test -s "$share/signals"
    on web1 systemctl stop worker
    [ "$(on web1 systemctl show --value --property Result worker)" = success ]
    diff <(xargs <"$share/signals") <(echo "$1")
}

# with_settings LINE…: replaces the drop-in of the unit.
with_settings() { printf '%s\n' '[Service]' "$@" | on web1 'cat >/etc/systemd/system/worker.service.d/jobs.conf'; }

stops_of_units() {
    local command mode
    for command in 'fs flock /mnt/zk/jobs/worker.lock' 'fs register /mnt/zk/jobs/member' 'lock /lock' 'elect /election' 'register /member' \
        'fs register --drain 1 /mnt/zk/jobs/member' 'register --check true --drain 1 /member'; do
        for mode in control-group mixed; do
            step "the daemon of znode $command ignores SIGPIPE and gets one SIGTERM, with KillMode=$mode"
            with_settings User=root KillMode=$mode ExecStart= "ExecStart=znode $command /usr/local/bin/worker"
            rm -f "$share/cleans"
            stops_with 'PIPE IGNORE'
            touch "$share/cleans"
            stops_with 'PIPE IGNORE TERM'
        done
    done
}

# The server of web.service records whether it is still listed when it gets SIGTERM.
drains_before_it_stops() {
    step "the unit of the guide lists a server while it works, and drains it before it stops"
    on web1 install /dev/stdin /usr/local/bin/server <<'END'
#!/usr/bin/perl
use IO::Socket::INET;
$SIG{TERM} = sub { open my $log, '>', '/share/listed' or die; print $log -e '/mnt/zk/shared/web/web1' ? 'yes' : 'no'; exit };
my $socket = IO::Socket::INET->new(LocalPort => 8080, Listen => 5, ReuseAddr => 1) or die;
while (my $client = $socket->accept) {
    1 until (<$client> // "\r\n") eq "\r\n";
    print $client -e '/share/sick' ? "HTTP/1.0 500 Sick\r\n\r\n" : "HTTP/1.0 200 OK\r\n\r\n";
}
END
    local address
    address=$(sed -n 's/ web1$//p' /etc/hosts):8080
    on web1 "echo ADDRESS=$address >/etc/default/web; systemctl start web"
    admin wait -w 60 /shared/web/web1 --value "$address"
    touch "$share/sick"
    admin wait -w 60 /shared/web/web1 --gone
    rm "$share/sick"
    on web1 runuser -u app -- znode fs wait -w 60 /mnt/zk/shared/web/web1 --exists
    local start=$SECONDS
    on web1 systemctl stop web
    [ $((SECONDS - start)) -ge 5 ]
    [ "$(cat "$share/listed")" = no ]
    [ "$(on web1 systemctl show --value --property Result web)" = success ]
}

# Needs the server of drains_before_it_stops.
continues_a_rollout_at_boot() {
    step "the unit of the guide continues a failed rollout at boot, and starts no new one"
    awk '/^## Roll out/ { found = 1 } found && /^```/ { if (inside++) exit; next } inside' docs/recipes.md |
        on web1 install /dev/stdin /usr/local/bin/rollout
    page_as_script <(sed -n '/^```ini/,/^```$/p' docs/recipes.md) | on web1
    on web1 install /dev/stdin /usr/local/bin/run-deploy <<'END'
#!/bin/sh
test ! -e /share/broken && echo "$HOME" >>/share/deployments
END
    touch "$share/broken"
    on web1 'systemctl --quiet enable web rollout; ! PATH=/usr/local/bin:$PATH rollout'
    [ "$(admin ls /shared/rollout)" = web1 ]
    rm "$share/broken"
    shut_down web1
    power_on web1
    admin wait -w 120 /shared/rollout/web1 --gone
    admin wait -w 60 /shared/web/web1 --exists

    shut_down web1
    power_on web1
    within 120 on web1 'systemctl show --value --property Result rollout | grep -qx exec-condition'
    [ "$(cat "$share/deployments")" = /root ]
}

jobs_of_units() {
    set_up_with_last_release
    upgrade_all
    step "a job that has run through the upgrade cleans up under its lock"
    [ "$(holder)" = web1 ]
    on web2 systemctl stop worker
    on web1 systemctl stop worker
    [ "$(admin get --sync /jobs/last)" = web1 ]

    step "the unit of the guide stops cleanly"
    install_recorder
    stops_with 'PIPE IGNORE'
    touch "$share/cleans"
    for _ in {1..10}; do stops_with 'PIPE IGNORE TERM'; done
    stops_of_units
    drains_before_it_stops
    continues_a_rollout_at_boot
}
