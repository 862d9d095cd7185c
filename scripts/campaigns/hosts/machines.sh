# shellcheck shell=bash
# Sourced by scripts/campaigns/hosts/run. Debian hosts with systemd as PID 1, on a bridge that leads nowhere. Each is an overlay of
# $LAB/base, and sees $LAB/packages as /packages and $LAB/run/share as /share.

machines=$LAB/run
names=(zk1 zk2 zk3 web1 web2 solo)

# within SECONDS COMMAND…: repeats the command until it succeeds.
within() {
    local end=$((SECONDS + $1))
    until "${@:2}" &>/dev/null; do
        [ $SECONDS -lt $end ] || { "${@:2}"; return; }
        sleep 1
    done
}

root_of() { echo "$machines/$1/root"; }
init_of() { pgrep --parent "$(cat "$machines/$1/pid")" '^systemd'; }

# on HOST [COMMAND…]: runs a command line, or else standard input, as root.
on() (
    init=$(init_of "$1") || exit
    mkdir -p "/sys/fs/cgroup/$1/payload/console" && echo 0 >"/sys/fs/cgroup/$1/payload/console/cgroup.procs"
    exec timeout --kill-after 2 "${LIMIT:-300}" nsenter --target "$init" --all env --ignore-environment --chdir / \
        SYSTEMD_PAGER= DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin bash -e ${2:+-c "${*:2}"}
)

# Returns once systemd answers.
power_on() {
    local host
    for host; do
        ip link delete "vb-$host" 2>/dev/null || true
        find "/sys/fs/cgroup/$host" -depth -type d -delete 2>/dev/null || true
        mkdir -p "/sys/fs/cgroup/$host"
        (
            echo 0 >"/sys/fs/cgroup/$host/cgroup.procs"
            SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec setsid systemd-nspawn --boot --machine "$host" \
                --directory "$machines/$host/root" --network-bridge br0 --bind /dev/fuse --bind "$machines/share:/share" \
                --bind "$LAB/packages:/packages" --register no --keep-unit --link-journal no --resolv-conf off --console read-only
        ) </dev/null &>>"$machines/$host/console" &
        echo $! >"$machines/$host/pid"
        disown
    done
    for host; do within 120 on "$host" systemctl is-active basic.target; done
}

# end_with SIGNAL HOST…
end_with() {
    local host
    for host in "${@:2}"; do kill "-$1" "$(init_of "$host")"; done
    for host in "${@:2}"; do within 80 test ! -e "/proc/$(cat "$machines/$host/pid")/exe"; done
}

shut_down() { end_with RTMIN+4 "$@"; }

cut_off() {
    local host
    for host; do ip link set "vb-$host" nomaster; done
}

reconnect() {
    local host
    for host; do ip link set "vb-$host" master br0; done
}

# Kills every process at once, and lets no packet out. The page cache survives.
power_cut() {
    cut_off "$@"
    end_with KILL "$@"
}

# pause HOST SECONDS: stops all processes while the clock goes on.
pause() {
    echo 1 >"/sys/fs/cgroup/$1/cgroup.freeze"
    sleep "$2"
    echo 0 >"/sys/fs/cgroup/$1/cgroup.freeze"
}

# Boots new hosts without the package.
create() {
    local host root
    for host; do
        root=$machines/$host/root
        mkdir -p "$machines/$host"/{root,upper,work}
        mount -t overlay -o "lowerdir=$LAB/base,upperdir=$machines/$host/upper,workdir=$machines/$host/work" overlay "$root"
        echo "$host" >"$root/etc/hostname"
        sed "s/.* $host\$/127.0.1.1 $host/" /etc/hosts >"$root/etc/hosts"
        tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
        printf '%s\n' '[Match]' Name=host0 '[Network]' "Address=$(sed -n "s/ $host\$//p" /etc/hosts)/24" \
            LinkLocalAddressing=no IPv6AcceptRA=no >"$root/etc/systemd/network/10-host0.network"
        rm -f "$root"/etc/systemd/system/{timers.target.wants/*,*.wants/{nginx.service,ssh.service,e2scrub*}}
        rm -f "$root"/etc/{resolv.conf,apt/apt.conf.d/*needrestart} "$root/var/lib/man-db/auto-update"
        unshare --root "$root" --mount-proc sh -c 'systemctl --quiet enable systemd-networkd; useradd --uid 1500 app'
    done
    power_on "$@"
}

# Must run in new namespaces.
set_up_network() {
    local index
    mount -t tmpfs -o mode=755 machines "$machines"
    mkdir -m 1777 "$machines/share"
    echo 127.0.0.1 localhost >"$machines/hosts"
    for index in "${!names[@]}"; do echo "10.77.0.$((index + 2)) ${names[index]}"; done >>"$machines/hosts"
    mount --bind "$machines/hosts" /etc/hosts
    mount -t tmpfs run /run
    mount -t sysfs sys /sys
    mount -t cgroup2 cgroup /sys/fs/cgroup
    ip link set lo up
    ip link add br0 address 02:00:00:00:00:01 up type bridge
    ip address add 10.77.0.1/24 dev br0
}
