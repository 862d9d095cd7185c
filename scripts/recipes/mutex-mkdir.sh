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
shift

release() { ! has_claimed || remove_lock; }
trap 'stop_waiting; release' EXIT
until make_lock eph && hold; do release; done
run "$@"
exit "$code"
