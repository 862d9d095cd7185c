#!/bin/sh
# Leader election: the first candidate leads. When its CMD ends or its machine dies, the next one takes over.
#
#   leader-election.sh stand ELECTION NAME CMD [ARG…]     runs CMD while NAME leads
#   leader-election.sh leader ELECTION                    prints the leader
#   leader-election.sh observe ELECTION                   prints the leader, now and after each change
#
# ELECTION is a directory on a znodefs mount. Each candidate has a numbered file that contains its NAME. The
# lowest number leads, and each candidate waits only for the one before it. The file exists while it is open: CMD
# and everything it starts inherit it as descriptor 9. ELECTION_TERM, in the environment of CMD, increases from
# leader to leader.
set -eu
recipes=${0%"${0##*/}"}
. "${recipes:-.}/common.sh"
[ $# -ge 2 ] || usage
action=$1
on_mount "$2"
as_directory "$path"
election=$path
shift 2

# Prints the candidates' files in queue order.
candidates() {
    list_members "$election" || return
    printf %s "$members" | sed -n '/^candidate-[0-9]*$/p'
}

# Sets leader to the leader's name, or to nothing if no candidate leads. Fails if that cannot be determined.
find_leader() {
    leader=''
    queue=$(candidates) || return
    for candidate in $queue; do
        if read_line "$election/$candidate"; then leader=$value; return; fi
        # It leads all the same.
        ! is_closed "$election/$candidate" || { leader=$candidate; return; }
        # Deleted meanwhile: the next one leads.
        is_missing "$election/$candidate" || [ -z "$error" ] || return
    done
}

# Joins the queue: sets own to our file.
enter() {
    read_session || fail "$election: not mounted"
    held_in=$session
    command exec 9<>"$election/candidate-@seq,fd" || exit 1
    read -r own <&9 && printf '%s\n' "$1" >&9 && path=$election/$own && attempt catch_up "$path"
}

# Waits in the queue; fails if we have lost our place.
wait_for_turn() {
    while :; do
        previous='' found=''
        until queue=$(candidates); do
            need_mount "$election"
            attempt ls -- "$election" || ! is_missing "$election" || fail "$election: removed"
            await sleep 0.1
        done
        for candidate in $queue; do
            if [ "$candidate" = "$own" ]; then found=yes; break; fi
            previous=$candidate
        done
        [ -n "$found" ] || return
        [ -n "$previous" ] || return 0
        wait_for delete_self "$election/$previous"
    done
}

print_leader() {
    find_leader || return
    [ "$printed" = "$leader" ] || printf 'leader: %s\n' "${leader:-none}"
    printed=$leader
    return 1
}

case $action in
    stand)
        [ $# -ge 2 ] || usage
        name=$1
        shift
        mkdir -p -- "$election"
        until enter "$name" && wait_for_turn && hold; do
            command exec 9>&-
            say "$election: lost place in queue: rejoining the queue"
            await sleep 0.1
        done
        ELECTION_TERM=${own#candidate-}
        export ELECTION_TERM
        (keep $$ &)
        exec "$@" 9>&9
        ;;
    leader)
        [ $# -eq 0 ] || usage
        find_leader || exit
        [ -n "$leader" ] || fail "$election: no leader"
        printf '%s\n' "$leader"
        ;;
    observe)
        [ $# -eq 0 ] || usage
        mkdir -p -- "$election"
        printed=$NEWLINE
        look_until "$election" print_leader
        ;;
    *) usage ;;
esac
