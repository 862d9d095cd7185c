#!/bin/sh
# Service registration: running instances of a service are listed with their addresses.
#
#   service-registration.sh run SERVICE NAME ADDRESS CMD [ARG…]     runs CMD, registered as NAME
#   service-registration.sh list SERVICE                            prints NAME and ADDRESS of each instance
#   service-registration.sh follow SERVICE CMD [ARG…]               runs CMD with that list on standard
#                                                                   input, now and after each change
#
# SERVICE is a directory on a znodefs mount. If the mount's session ends while CMD is running, the instance is
# registered again.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 2 ] || usage
action=$1
on_mount "$2"
as_directory "$path"
service=$path
shift 2

print_instance() {
    if read_line "$service/$1"; then
        printf '%s %s\n' "$1" "$value"
    else
        is_missing "$service/$1" || is_closed "$service/$1" || [ -z "$error" ]
    fi
}

# Fails if the servers do not answer: then no instance is known to have ended.
list() { list_members "$service" && for_each "$members" print_instance; }

case $action in
    run)
        [ $# -ge 3 ] || usage
        name=$1 address=$2
        shift 2
        mkdir -p -- "$service"
        register "$service" "$name" "$address"
        exec "$@"
        ;;
    list)
        [ $# -eq 0 ] || usage
        list
        ;;
    follow)
        [ $# -ge 1 ] || usage
        mkdir -p -- "$service"
        values=$(mktemp -d)
        trap 'stop_waiting; rm -r -- "$values"' EXIT
        look_until "$service" if_changed list "$@"
        ;;
    *) usage ;;
esac
