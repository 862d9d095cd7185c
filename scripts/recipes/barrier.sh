#!/bin/sh
# Barrier: processes wait while BARRIER exists.
#
#   barrier.sh close BARRIER     creates the barrier; fails if it exists
#   barrier.sh pass BARRIER      waits until the barrier does not exist
#   barrier.sh open BARRIER      deletes the barrier
#
# BARRIER is a directory on a znodefs mount. It is persistent.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -eq 2 ] || usage
case $1 in
    close | pass | open) on_mount "$2" ;;
    *) usage ;;
esac

case $1 in
    close) claim "$path" || fail "$output" ;;
    open) rmdir -- "$path" ;;
    pass)
        # The mount's cache may be older than the barrier.
        catch_up "$parent"
        until is_missing "$path"; do
            [ -z "$error" ] || fail "$error"
            wait_for delete_self "$path"
        done
        ;;
esac
