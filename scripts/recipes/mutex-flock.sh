#!/bin/sh
# Mutual exclusion with flock: runs CMD while holding a lock on the file LOCK. First come, first served.
#
#   mutex-flock.sh LOCK CMD [ARG…]     mutex-flock.sh /mnt/zk/locks/nightly backup
#
# On a znodefs mount, flock(1) works across machines. CMD and everything it starts inherit the lock as
# descriptor 9. It is released when the last of them has exited or closed it.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 2 ] || usage
on_mount "$1"
shift
lock_and_run --exclusive "$@"
