#!/bin/sh
# Group membership: a file for each member, deleted when the member ends.
#
#   group-membership.sh join GROUP NAME CMD [ARG…]    is a member while CMD runs
#   group-membership.sh list GROUP                    prints the members
#   group-membership.sh follow GROUP                  prints the members, then who joins and leaves
#
# GROUP is a directory on a znodefs mount. A member that dies leaves at once. If its machine dies, it leaves when
# the mount's session expires. If the session ends while CMD is running, it joins again.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 2 ] || usage
action=$1
on_mount "$2"
as_directory "$path"
group=$path
shift 2

# print_unless_in LINES SIGN NAME
print_unless_in() {
    case $NEWLINE$1 in
        *"$NEWLINE$3$NEWLINE"*) ;;
        *) printf '%s %s\n' "$2" "$3" ;;
    esac
}

print_changes() {
    # Without an answer from the servers, nothing has changed.
    list_members "$group" || return
    for_each "$members" print_unless_in "$there" +
    for_each "$there" print_unless_in "$members" -
    there=$members
    return 1
}

case $action in
    join)
        [ $# -ge 2 ] || usage
        name=$1
        shift
        mkdir -p -- "$group"
        register "$group" "$name" "$name"
        exec "$@"
        ;;
    list)
        [ $# -eq 0 ] || usage
        list_members "$group"
        printf %s "$members"
        ;;
    follow)
        [ $# -eq 0 ] || usage
        mkdir -p -- "$group"
        there=''
        look_until "$group" print_changes
        ;;
    *) usage ;;
esac
