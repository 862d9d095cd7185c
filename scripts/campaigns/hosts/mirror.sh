# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands, and fleet.sh sets its variables.
# Sourced by scripts/campaigns/hosts/run, after fleet.sh. web1 writes /fleet through a mount, and web2 runs sudo, sshd and nginx
# from a copy, as docs/mirror.md says.

copier=znode-mirror@fleet

# logs_in KEY
logs_in() { on web2 "ssh -i /share/$1 -o BatchMode=yes -o StrictHostKeyChecking=no -o LogLevel=error app@127.0.0.1 true"; }
is_refused() { { logs_in "$1" 2>&1 || true; } | grep -q 'Permission denied'; }
is_listed_with() { { admin ensemble mounts "$prod" 2>&1 || true; } | grep "web2 .*$1"; }
serves() { [ "$(curl --noproxy '*' --silent --max-time 5 --user "ann:$1" --output /dev/null --write-out '%{http_code}' http://web2/)" = "$2" ]; }

copy_is_obeyed() {
    within 60 logs_in first
    is_refused second
    [ "$(on web2 'runuser -u app -- sudo --non-interactive id -u')" = 0 ]
    within 60 serves s3cret 200
    serves wrong 401
}

set_up_copy() {
    local host
    step "web1 writes the files, and web2 copies them"
    create "${replicas[@]}" "${webs[@]}"
    for host in "${replicas[@]}" "${webs[@]}"; do install_package "$host" new; done
    admin ensemble init "$prod" "${replicas[@]}" >/dev/null
    for host in "${replicas[@]}"; do join "$host"; done
    admin ensemble add "$prod" web1 --group ops >/dev/null
    admin ensemble add "$prod" web2 >/dev/null
    join web1 --mount /mnt/zk
    join web2
    within 60 admin access /fleet --read all --write ops
    on web1 <<'END'
for key in first second; do ssh-keygen -q -N '' -t ed25519 -f /share/$key; done
sync -d /mnt/zk
cd /mnt/zk/fleet
mkdir keys sudoers nginx
cp /share/first.pub keys/app
echo 'app ALL=(ALL) NOPASSWD: ALL' >sudoers/app
chmod 440 sudoers/app
echo 'ann:{PLAIN}s3cret' >passwords
echo 'auth_basic fleet; auth_basic_user_file /var/lib/znode-mirror/fleet/passwords;' >nginx/auth.conf
END
    page_as_script docs/mirror.md | on web2 2>/dev/null
    on web2 'systemctl --quiet enable --now ssh nginx'
    copy_is_obeyed
    within 30 admin ensemble mounts "$prod"
    admin ensemble mounts "$prod" | grep 'web2 .*(mirror of /fleet)'
}

change_group() {
    step "web2 gets a group, which then is the only reader, and the printed modes admit sshd"
    admin ensemble add "$prod" web2 --group web >/dev/null
    join web2
    admin access /fleet --read web --write ops
    within 30 is_refused first
    on web2 'test -s /var/lib/znode-mirror/fleet/keys/app'
    grep '^chmod' docs/mirror.md | on web1
    on web1 'chmod 444 /mnt/zk/fleet/passwords'
    copy_is_obeyed
    admin access /fleet --read all --write ops
    within 30 shows web2 $copier 'up to date'
}

boot_without_replicas() {
    step "web2 reboots while all replicas are down, and all three work from the copy"
    shut_down "${replicas[@]}" web2
    power_on web2
    within 120 on web2 systemctl is-active multi-user.target
    on web2 '! journalctl --boot --quiet --grep "ordering cycle"'
    copy_is_obeyed
    within 30 shows web2 $copier 'behind: no server'
    { on web2 'znode mirror /fleet /var/lib/znode-mirror/fleet' 2>&1 || true; } | grep 'another mirror'
}

revoke_key() {
    step "the replicas return, and a key that is removed stops working within a second"
    power_on "${replicas[@]}"
    within 120 shows web2 $copier 'up to date'
    within 120 on web1 'cp /share/second.pub /mnt/zk/fleet/keys/new'
    on web1 'mv /mnt/zk/fleet/keys/new /mnt/zk/fleet/keys/app'
    sleep 1
    is_refused first
    logs_in second
    on web1 'rm /mnt/zk/fleet/keys/app'
    sleep 1
    is_refused second
    step "a change reloads nginx"
    on web1 'echo "deny all;" >/mnt/zk/fleet/nginx/deny.conf'
    within 30 serves s3cret 403
}

break_nginx() {
    step "a broken file of nginx shows in the status, in the list and in Prometheus"
    start_prometheus
    within 90 has_result 'znodefs_mirror_behind == 0 and znodefs_mirror_command_failed == 0 and znodefs_mirror_files == 4'
    on web2 'curl --silent 127.0.0.1:7002/metrics' | promtool check metrics
    on web1 'echo broken >/mnt/zk/fleet/nginx/deny.conf'
    within 30 shows web2 $copier 'the command failed'
    within 30 is_listed_with 'the command failed'
    serves s3cret 403
    cut_off "${replicas[@]}"
    fires ZnodefsMirrorCommandFails
    fires ZnodefsMirrorBehind
    reconnect "${replicas[@]}"
    shut_down web2
    fires ZnodefsMirrorDown

    step "after a boot with that file, its fix starts nginx"
    power_on web2
    within 120 on web2 systemctl is-active multi-user.target
    within 60 shows web2 $copier 'the command failed'
    serves s3cret 000
    within 120 on web1 'rm -f /mnt/zk/fleet/nginx/deny.conf'
    within 60 serves s3cret 200
    within 30 shows web2 $copier 'up to date'
    within 30 has_result 'absent(ALERTS{job="znodefs-mirrors"})'
}

stop_nginx() {
    step "a masked nginx stays down, and one that is starting gets a change"
    on web2 'systemctl --quiet mask --now nginx'
    on web1 'touch /mnt/zk/fleet/nginx/deny.conf'
    within 30 shows web2 $copier 'the command failed'
    serves s3cret 000
    on web2 <<'END'
mkdir /etc/systemd/system/nginx.service.d
printf '[Service]\nExecStartPost=sleep 8\n' >/etc/systemd/system/nginx.service.d/slow.conf
systemctl --quiet unmask nginx
systemctl --no-block start nginx
END
    within 30 serves s3cret 200
    on web1 'echo "deny all;" >/mnt/zk/fleet/nginx/deny.conf'
    within 60 serves s3cret 403
    within 30 shows web2 $copier 'up to date'
}

upgrade_copier() {
    local before
    step "an upgrade restarts the mirror, and a removal keeps the copy"
    before=$(pid web2 $copier)
    install_package web2 new
    has_other_pid web2 $copier "$before"
    on web2 "dpkg --remove znodefs >/dev/null; ! systemctl --quiet is-active $copier"
    on web2 'test -f /var/lib/znode-mirror/fleet/passwords'
    install_package web2 new
    within 60 shows web2 $copier 'up to date'
}

mirror() {
    set_up_copy
    change_group
    boot_without_replicas
    revoke_key
    break_nginx
    stop_nginx
    upgrade_copier
}
