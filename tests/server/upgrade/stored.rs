//! Opens what each release has stored, and compares it with what that release has shown of it.
//! `data/record` says what a sample contains.

use std::process::Command;
use std::time::Duration;

use znodefs_tests::{Directory, Feature, Shell, binary};

use crate::data;

/// Runs a script in each sample from a minor version on. It finds that version in `$minor`.
fn in_samples_since(first: u32, script: &str) {
    let needed = [Feature::Root, Feature::NetworkNamespaces, Feature::PidNamespaces];
    if !needed.into_iter().all(Feature::is_available) {
        return;
    }
    let (directory, znode) = (Directory::new(), binary("znode"));
    let shell = Shell::new(&directory).time_limit(Duration::from_secs(120));
    let mut opened = Vec::new();
    for entry in std::fs::read_dir(data("releases")).expect("the samples") {
        let archive = entry.expect("a sample").path();
        let name = archive.file_name().expect("a name").to_string_lossy();
        let minor: u32 = name.split('.').nth(1).and_then(|it| it.parse().ok()).expect("a version");
        if minor >= first {
            let script = format!("tar --acls -xf '{}'; minor={minor}\n{script}", archive.display());
            let mut sandbox = Command::new(data("sandbox"));
            let ran = shell.run(sandbox.arg(znode.parent().expect("a directory")).arg(script));
            assert_eq!(ran.code, 0, "{name}:\n{}", ran.output());
            opened.push(minor);
        }
    }
    assert!(opened.contains(&first), "the sample of 0.{first} is missing");
}

#[test]
fn killed_members_show_the_same_tree_and_go_on() {
    in_samples_since(
        1,
        "for id in 1 2 3; do znoded inspect open/$id > /dev/null; done
        serve open/{1,2,3}
        show /first /second /files /locks /zookeeper/quota | diff znodes.txt -
        znode create /second/new value
        stop_servers KILL
        serve open/{1,2,3}
        for port in 218{1,2,3}; do
            test $(znode --servers 127.0.0.1:$port get --sync /second/new) = value
        done",
    );
}

#[test]
fn the_history_lists_the_same_changes_and_brings_a_deleted_znode_back() {
    in_samples_since(
        2,
        "ls open/1/znodefs-1/history.{log,snapshot}.*
        znoded history open/1 /first | diff history.txt -
        zxid=$(awk '/create .first.deleted.child/ { print $2 }' history.txt)
        znoded backup open/1 before --to $zxid
        znoded restore before undone
        serve undone
        test $(znode get /first/deleted/child) = lost",
    );
}

/// A restore deletes the ephemeral znodes, which changes the stats in `/locks`.
#[test]
fn a_backup_and_a_replica_restored_from_it_have_the_same_tree() {
    in_samples_since(
        1,
        r#"sed '/"\/locks"/,$d' znodes.txt > kept.txt
        znoded restore backup again
        for directory in again restored; do
            serve $directory
            show /first /second /files | diff kept.txt -
            znode stat /locks
            refused 'no such' znode stat /locks/pid
            if [ $directory = restored ]; then test $(znode get /after-the-restore) = value; fi
            stop_servers TERM
        done"#,
    );
}

#[test]
fn malformed_quotas_of_releases_before_0_7_open_and_can_be_restored() {
    in_samples_since(
        1,
        r"[ $minor -lt 7 ] || exit 0
        settings=$'enforceQuota=true\nskipACL=yes'
        serve restored
        refused quota znode create /limited/child
        znoded backup restored malformed
        stop_servers TERM
        mkdir new
        serve new
        znoded restore malformed --servers $ZNODE_SERVERS |& grep 'limited/zookeeper_limits: malformed'
        refused quota znode create /limited/child",
    );
}

/// The first build of 0.1.0 has no export.
#[test]
fn an_export_gives_the_same_values_permissions_and_files() {
    in_samples_since(
        1,
        r#"[[ $minor != 1 || -e first.export ]] || exit 0
        mkdir new
        serve new
        for name in first files; do znode import /$name < $name.export; done
        without_stats() { sed '/"\/second"/,$d; /^{/d'; }
        show /first | without_stats | diff <(without_stats < znodes.txt) -
        znode export /first | diff first.export -
        mount_tree
        # Stored times belong to a version of the znode, and an export has no versions.
        show_mount | diff -I '^dated [0-9. ]*$' files.txt -"#,
    );
}

/// The newest item was taken before the export, so only the counter knows its number.
#[test]
fn an_exported_queue_goes_on_with_its_counter() {
    in_samples_since(
        12,
        "mkdir new
        serve new
        znode import /queue < queue.export
        znode export /queue | diff queue.export -
        test $(znode create --sequential /queue/item- next) = /queue/item-0000000003",
    );
}

#[test]
fn a_mount_shows_the_same_files_and_respects_the_locks() {
    in_samples_since(
        1,
        r#"serve open/{1,2,3}
        if [ $minor -ge 5 ]; then
            znode ensemble mounts | grep "^sample .*/run/mnt .* 0\.$minor\."
            znode locks | grep "^/locks/area/job .* sample.*$(cut -d ' ' -f 1 holders/area)"
        fi
        mount_tree
        show_mount | diff files.txt -
        cd /run/mnt
        for file in flock fcntl; do flock --nonblock -E 0 locks/$file false; done
        for name in pid fd ttl; do refused 'File exists' mkdir locks/$name; done
        znode locks | grep '^/locks/pid '
        if [ $minor -ge 5 ]; then
            stat --format %i files/shared/renamed | diff /run/sample/inode.txt -
            refused 'not permitted' rm locks/area/job/pid
            mkdir locks/area/next
            znode locks | grep '^/locks/area/next '
        fi"#,
    );
}

/// A process gets the PID and the start time of the recorded holder. The other kinds of locks name
/// a device, which no test can choose: the unit tests of the fence files read those.
#[test]
fn a_mount_fences_the_holder_that_a_fence_file_names() {
    in_samples_since(
        2,
        r#"install -d -m 700 /run/znodefs-fences
        cp fences/* /run/znodefs-fences
        mkfifo go
        read -r pid _ < holders/pid
        echo $((pid - 1)) > /proc/sys/kernel/ns_last_pid
        bash -c 'read -r < go; echo late > /run/mnt/file' 2> refusal &
        test $! = $pid
        mount --bind holders/pid /proc/$pid/stat
        mkdir new
        serve new
        mount_tree
        echo other > /run/mnt/file
        echo > go
        wait $pid || true
        grep 'Stale file handle' refusal
        test $(znode get /file) = other"#,
    );
}

#[test]
fn a_mirror_goes_on_with_its_copy_and_refuses_another_tree() {
    in_samples_since(
        7,
        "mkdir other
        serve other
        znode create /files
        refused .znode-mirror/source znode mirror --once /files mirror
        stop_servers TERM
        serve open/{1,2,3}
        refused 'it is a copy of /files' znode mirror --once /first mirror
        znode mirror --once /files mirror
        show_files mirror | diff mirror.txt -
        znode set /files/plain changed
        znode mirror --once /files mirror
        test $(cat mirror/plain) = changed",
    );
}

#[test]
fn a_job_with_a_recorded_key_does_not_run_again() {
    in_samples_since(
        11,
        "serve open/{1,2,3}
        mount_tree
        for key in v1 '2027-01-05 ü' v2 v2 v1; do
            znode fs flock --once \"$key\" /run/mnt/once echo \"$key\"
        done | diff <(echo v2) -",
    );
}

/// Sets the clock to the time of the recording, since even the authority expires.
const AT_THE_RECORDING: &str = r#"unset ZNODE_SERVERS
    export FAKETIME=$(printf %+d $(($(cat time.txt) + 61 - EPOCHSECONDS)))
    export FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1
    export LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1)
    test $((($(date +%s) - $(cat time.txt)) / 60)) = 1
    "#;

#[test]
fn a_closed_ensemble_keeps_its_roles_rules_and_revocations() {
    let script = "serve_closed
        test $(as reader get /motd) = hello
        as writer set /motd again
        refused 'not permitted' as reader set /motd mine
        refused revoked as revoked get /motd
        as prod ensemble verify
        if [ $minor -ge 4 ]; then
            refused revoked as twin get /motd
            as prod access | grep '^/db  *db  *writers'
            test $(as db get /db/password) = s3cret
            refused 'not permitted' as db set /db/password mine
            refused 'not permitted' as reader get /db/password
        fi";
    in_samples_since(3, &[AT_THE_RECORDING, script].concat());
}

#[test]
fn an_administrator_goes_on_with_the_directory_and_its_bundles() {
    let script = r#"join() { znode ensemble join --any-name --root $PWD/closed/$1 closed/$2.bundle; }
        hosts() { awk 'NR > 1 { print $1, $2, $3, $4 }'; }
        for host in writer 127.0.0.14; do
            join again-$host prod/$host
            for file in ca.pem host.pem; do
                cmp closed/{,again-}$host/etc/znodefs/$file
            done
            diff <(grep -h ^server closed/$host/etc/znodefs/*.c*) \
                <(grep -h ^server closed/again-$host/etc/znodefs/*.c*)
        done
        if [ $minor -ge 4 ]; then
            refused 'older list of replicas' join writer three-members
        fi
        serve_closed
        znode ensemble hosts closed/prod | hosts | diff <(hosts < hosts.txt) -
        znode ensemble add closed/prod revoked --write
        znode ensemble renew closed/prod
        for host in revoked writer; do
            join $host prod/$host
            as $host set /motd $host
        done
        znode ensemble revoke closed/prod reader
        refused revoked as reader get /motd"#;
    in_samples_since(3, &[AT_THE_RECORDING, script].concat());
}

/// Only the replicas' lists of clients know the keys and addresses that the history shows.
#[test]
fn a_service_keeps_its_key_its_directory_and_its_history() {
    let script = "serve_closed
        test $(as billing get /billing/rate) = 7
        refused 'not permitted' as billing get /motd
        refused revoked as retired get /billing/rate
        grep 'by key retired' history-of-admin.txt
        as prod history --diff /billing | diff history-of-admin.txt -
        as billing history --diff /billing | diff history-of-service.txt -
        zxid=$(awk '/create .billing.deleted/ { print $2 }' history-of-service.txt)
        as billing undo /billing --to $zxid --yes
        test $(as billing get /billing/deleted) = value
        znode ensemble hosts closed/prod | grep '^billing  *service'
        znode ensemble join --user daemon --root $PWD/closed/again closed/prod/billing.bundle
        cmp closed/{billing,again}/etc/znodefs/users/1/host.pem
        znode ensemble revoke closed/prod billing
        refused revoked as billing get /billing/rate";
    in_samples_since(13, &[AT_THE_RECORDING, script].concat());
}
