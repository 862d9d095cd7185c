#!/bin/sh
# Mutual exclusion with @pid: runs CMD while we own the directory LOCK, which disappears when CMD ends.
#
#   mutex-pid.sh LOCK CMD [ARG…]     mutex-pid.sh /mnt/zk/locks/nightly backup
#
# The mount deletes LOCK@pid=N when process N ends, and the servers do when the machine dies. CMD replaces
# this script with exec and so is process N: no cleanup is needed. Processes that CMD leaves running do not
# keep the lock (they do with mutex-flock.sh). All waiting processes wake up together, and any of them may
# win.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 2 ] || usage
on_mount "$1"
check_lock_name
shift

until error=$(LC_ALL=C mkdir -- "$path@pid=$$" 2>&1); do
    case $error in
        *': File exists') wait_for delete_self "$path" ;;
        # The session was lost meanwhile.
        *': Stale file handle') ;;
        *) fail "${error#mkdir: }" ;;
    esac
    read_session || fail "$path: not mounted"
done
hold || fail "$path: lost: the session of the mount ended"
keep $$
exec "$@"
