# shellcheck shell=bash disable=SC2016,SC2154 # The hosts expand their commands, and fleet.sh sets its variables.
# Sourced by scripts/campaigns/hosts/run, after fleet.sh. web1 writes /fleet through a mount, and web2 runs sudo, sshd and nginx
# from a copy, as docs/mirror.md says.

copier=znode-mirror@fleet

# logs_in KEY
logs_in() { on web2 "ssh -i /share/$1 -o BatchMode=yes -o StrictHostKeyChecking=no -o LogLevel=error app@127.0.0.1 true"; }
is_refused() { { logs_in "$1" 2>&1 || true; } | grep -q 'Permission denied'; }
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
    boot_without_replicas
    revoke_key
    upgrade_copier
}
