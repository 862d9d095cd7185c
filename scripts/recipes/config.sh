#!/bin/sh
# Configuration that is published atomically and followed by other processes.
#
#   config.sh publish FILE                   publishes standard input as FILE
#   config.sh follow FILE CMD [ARG…]         runs CMD with the content of FILE on standard input, now and
#                                            after each change
#
# FILE is on a znodefs mount. mv replaces a file in one transaction, so readers never see a partial or empty
# file. FILE keeps its mode, so a private one stays private. CMD does not run twice for the same content, nor if
# FILE is deleted. Failures are reported on standard error.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 2 ] || usage
action=$1
on_mount "$2"
shift 2

publish() {
    next=$parent.${path##*/}.$(uname -n).$$
    trap 'stop_waiting; rm -f -- "$next"' EXIT
    if is_missing "$path" || [ -L "$path" ]; then
        store "$next"
    else
        [ -z "$error" ] || fail "$error"
        (umask 077 && store "$next")
        chown "$(stat -c %u:%g -- "$path")" -- "$next" 2>/dev/null || :
        chmod "$(stat -c %a -- "$path")" -- "$next"
    fi
    mv -T -- "$next" "$path"
}

# A single read never mixes two versions.
value() { { load "$path"; } 2>/dev/null; }

case $action in
    publish)
        [ $# -eq 0 ] || usage
        publish
        ;;
    follow)
        [ $# -ge 1 ] || usage
        values=$(mktemp -d)
        trap 'stop_waiting; rm -r -- "$values"' EXIT
        look_until "${path%/*}" if_changed value "$@"
        ;;
    *) usage ;;
esac
