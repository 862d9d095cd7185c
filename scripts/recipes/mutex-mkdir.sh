#!/bin/sh
# Mutual exclusion with mkdir: runs CMD while we own the directory LOCK.
#
#   mutex-mkdir.sh LOCK CMD [ARG…]     mutex-mkdir.sh /mnt/zk/locks/nightly backup
#
# mkdir succeeds for only one caller on any number of machines. The suffix @eph ties the directory to the
# mount's session, so it disappears if the machine dies, but not if this script is killed with SIGKILL
# (mutex-pid.sh solves that). All waiting processes wake up together, and any of them may win (mutex-flock.sh
# solves that too).
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 2 ] || usage
on_mount "$1"
check_lock_name
shift

made=''
# shellcheck disable=SC2317 # the trap calls it
release() {
    stop_waiting
    [ -n "$made" ] || return 0
    # If the lock was lost with the session, another client may own it now.
    while :; do
        case $(ask) in
            yes) rmdir -- "$path"; return ;;
            no) return ;;
        esac
        sleep 0.1
    done
}
trap release EXIT

# Delays signals until the result of mkdir is known.
try() {
    status_code=''
    trap 'status_code=129' HUP
    trap 'status_code=130' INT
    trap 'status_code=131' QUIT
    trap 'status_code=143' TERM
    if error=$(ignore_signals; LC_ALL=C mkdir -- "$path@eph" 2>&1); then
        made=yes
        hold || made=''
    fi
    exit_on_signals
    [ -z "$status_code" ] || exit "$status_code"
    [ -n "$made" ]
}

until try; do
    case $error in
        *': File exists') wait_for delete_self "$path" ;;
        # The session was lost meanwhile.
        '' | *': Stale file handle') ;;
        *) fail "${error#mkdir: }" ;;
    esac
    read_session || fail "$path: not mounted"
done
run "$@"
exit "$code"
