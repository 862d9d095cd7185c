#!/bin/sh
# Read-write lock: any number of readers, or one writer.
#
#   read-write-lock.sh read LOCK CMD [ARG…]      runs CMD, possibly together with other readers
#   read-write-lock.sh write LOCK CMD [ARG…]     runs CMD exclusively
#
# LOCK is a file on a znodefs mount. First come, first served: new readers queue after a waiting writer. As with
# mutex-flock.sh, CMD and everything it starts inherit the lock as descriptor 9.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 3 ] || usage
case $1 in
    read) mode=--shared ;;
    write) mode=--exclusive ;;
    *) usage ;;
esac
on_mount "$2"
shift 2
lock_and_run "$mode" "$@"
