# shellcheck shell=sh disable=SC2013,SC2034,SC2154 # words are meant; the recipes share variables
# Sourced by the recipes. Needs coreutils, util-linux and inotify-tools.
#
# A recipe that holds a lock or a znode runs a keeper next to its command. The keeper checks with the servers
# every sixth of the session timeout. If another client has taken over, it kills the command and everything
# the command has started. If the servers have not answered for two thirds of the timeout, it sends SIGTERM,
# and SIGKILL after another sixth, before another client can take over.

# Seconds between checks while waiting, in case inotify misses a change.
LOOK_INTERVAL=5

usage() { sed -n 's/^#   /usage: /p' "$0" >&2; exit 2; }
say() { printf '%s: %s\n' "${0##*/}" "$*" >&2; }
fail() { say "$*"; exit 1; }

NEWLINE='
'

# on_mount PATH: sets path to the absolute PATH, parent to its directory, status to the status directory of its
# mount, and session to the mount's session. Fails unless all that PATH can refer to is on that mount.
on_mount() {
    command -v inotifywait >/dev/null || fail "inotifywait not found: install the package inotify-tools"
    case $1 in
        '' | . | .. | */. | */.. | */) resolve "$1" ;;
        */*) as_directory "${1%/*}" && resolve "$path/" && path=${path%/}/${1##*/} ;;
        *) resolve . && path=${path%/}/$1 ;;
    esac
    parent=${path%/*}/
    # The mountpoints of the parent and, if it exists, of the path.
    roots=$(stat --format=%m -- "$parent" "$path" 2>/dev/null) || :
    root=${roots%%"$NEWLINE"*}
    status=$root/@status
    [ -n "$root" ] && [ "$root" = "${roots#*"$NEWLINE"}" ] && read_session || fail "$1: not on a znodefs mount"
    [ -L "$path" ] || return 0
    case $(realpath --canonicalize-missing -- "$path") in
        "$root"/*) ;;
        *) fail "$1: symbolic link that leaves the mount" ;;
    esac
}

# as_directory PATH: sets path to a name under which PATH is a directory. Other clients create parents with
# zero bytes, which a mount shows as files until their first child.
as_directory() {
    path=$1
    if [ -f "$1" ] && [ ! -s "$1" ] && [ -d "$1@dir" ]; then path=$1@dir; fi
}

# resolve PATH: sets path to the absolute PATH without symbolic links. The shell's pwd would report no failure.
resolve() {
    path=$(LC_ALL=C realpath -- "$1" 2>&1) || fail "${path#realpath: }"
}

# Reads the mount's session and its timeout in hundredths of a second.
read_session() {
    read_mount_session || return
    session=$mount_session
    timeout=$((${session##*timeout_ms } / 10))
}

read_mount_session() {
    { read -r mount_session && read -r line; } 2>/dev/null <"$status/session" && mount_session="$mount_session $line"
}

is_same_session() { read_mount_session && [ "$mount_session" = "$session" ]; }

# list_members DIRECTORY: sets members to the names in it, each followed by a newline, which no name contains.
list_members() {
    members=$(ls --literal --ignore=@data -- "$1") || return
    members=${members:+$members$NEWLINE}
}

# for_each LINES CMD [ARG…]: runs CMD with each line as its last argument, until it fails.
for_each() {
    lines=$1
    shift
    while IFS= read -r each; do
        [ -z "$each" ] || "$@" "$each" || return
    done <<END
$lines
END
}

# read_line FILE: sets value to what another client has stored, as one line that cannot control a terminal.
# Does not follow a symbolic link, which may lead to a local file.
read_line() {
    [ ! -L "$1" ] && value=$(cat -- "$1" 2>/dev/null) || return
    case $value in
        *[[:cntrl:]]*) value=$(printf %s "$value" | tr '\001-\010\012-\037\177' '[?*]') ;;
    esac
}

# exists PATH: returns 0 if it exists, 1 if not, 2 if that cannot be determined; found has the reason.
exists() {
    found=$(LC_ALL=C stat --format=%i -- "$1" 2>&1) && return
    case $found in
        *': No such file or directory') ;;
        *) return 2 ;;
    esac
    # Without the mount, every path is missing.
    [ -r "$status/state" ] && return 1
    found="$1: not mounted"
    return 2
}

# Waiting. A signal ends the wait and the recipe.
waiting='' watcher=''
stop_watching() { [ -z "$watcher" ] || kill "$watcher" 2>/dev/null || :; }
# A signal may arrive more than once, since the process group gets it too. Cleanup must not be interrupted.
ignore_signals() { trap '' HUP INT QUIT TERM; }
stop_waiting() {
    ignore_signals
    [ -z "$waiting" ] || kill "$waiting" 2>/dev/null || :
    stop_watching
}
exit_on_signals() {
    trap 'ignore_signals; exit 129' HUP
    trap 'ignore_signals; exit 130' INT
    trap 'ignore_signals; exit 131' QUIT
    trap 'ignore_signals; exit 143' TERM
}
trap stop_waiting EXIT
exit_on_signals

# await CMD…: runs a command that may take long.
await() {
    "$@" &
    waiting=$!
    awaited=0
    # Hides the shell's message about the signal that ended the command.
    wait "$waiting" 2>/dev/null || awaited=$?
    waiting=''
    return "$awaited"
}

# wait_for EVENTS PATH…: waits for one of these inotify events, or for LOOK_INTERVAL seconds.
wait_for() {
    events=$1
    shift
    await inotifywait -qq --timeout "$LOOK_INTERVAL" --event "$events" -- "$@" 2>/dev/null ||
        # It was deleted before it could be watched, or cannot be watched.
        [ "$awaited" -ne 1 ] || await sleep 0.05 || :
}

# Opens a pipe without a name as descriptor 8.
make_pipe() {
    pipe=$(mktemp -d)
    mkfifo "$pipe/pipe"
    exec 8<>"$pipe/pipe"
    rm -r -- "$pipe"
}

# look_until DIRECTORY CONDITION [ARG…]: evaluates CONDITION now and after each event in the directory or of
# the connection, until it is true. To follow changes, use a condition that is never true.
look_until() {
    directory=$1
    shift
    make_pipe
    while :; do
        inotifywait --format event --timeout "$LOOK_INTERVAL" \
            --event create,modify,close_write,move,delete,delete_self \
            -- "$directory" "$status/state" >&8 2>&1 8>&- </dev/null &
        watcher=$!
        while read -r line <&8; do
            case $line in
                'Setting up watches.' | event) ;;
                # No change is missed from here on.
                'Watches established.') break ;;
                # The directory cannot be watched, perhaps because it is missing.
                *)
                    [ -r "$status/state" ] || fail "$directory: not mounted"
                    await sleep 1
                    break
                    ;;
            esac
        done
        if "$@"; then break; fi
        wait "$watcher" 2>/dev/null || :
        watcher=''
    done
    stop_watching
    exec 8>&-
}

# if_changed PRODUCER CMD…: a condition that is never true. Runs CMD with the output of PRODUCER on standard
# input if that has changed. Uses the directory $values for its files.
if_changed() {
    "$1" >"$values/new" || return
    shift
    # Hides the shell's message about the signal that ended the command.
    {
        ! cmp --silent -- "$values/new" "$values/last" && mv -- "$values/new" "$values/last"
    } 2>/dev/null || return
    # shellcheck disable=SC2016 # the inner shell reads these
    await env --default-signal=INT,QUIT sh -c 'exec "$@" <"$0"' "$values/last" "$@" ||
        say "$1 failed with exit status $awaited"
    return 1
}

# Processes.

# read_stat PID: sets fields to those in /proc/PID/stat after the name, which may contain anything.
read_stat() {
    fields=''
    { while read -r line; do fields=${line##*) }; done; } 2>/dev/null <"/proc/$1/stat" && [ -n "$fields" ]
}

# read_start PID: sets started to the start time, which identifies the process with its PID. Fails if it has ended.
read_start() {
    started=''
    read_stat "$1" || return
    # shellcheck disable=SC2086 # words are meant
    set -- $fields
    case $1 in
        [ZX]) return 1 ;;
        *) started=${20} ;;
    esac
}

# runs PID START: checks whether this process is still running.
runs() { read_start "$1" && [ "$started" = "$2" ]; }

# tree PID: prints PID/START of the process and all its descendants.
tree() {
    # In a container without an init the keeper is a child of the command.
    read_start "$1" && [ "$1" != "${keeper-}" ] || return 0
    echo "$1/$started"
    for child in $(cat "/proc/$1/task/"*/children 2>/dev/null); do tree "$child"; done
}

# signal NAME PID/START…: sends a signal to those that are still running.
signal() {
    name=$1
    shift
    for process in "$@"; do
        ! runs "${process%/*}" "${process#*/}" || kill -s "$name" "${process%/*}" 2>/dev/null || :
    done
}

# stop_tree PID: stops a process and its descendants, parents first so that no new ones appear, and prints
# their PIDs.
stop_tree() {
    [ "$1" != "${keeper-}" ] || return 0
    kill -s STOP "$1" 2>/dev/null || return 0
    echo "$1"
    for child in $(cat "/proc/$1/task/"*/children 2>/dev/null); do stop_tree "$child"; done
}

# kill_all PID/START…: kills those that are still running, with their descendants.
kill_all() {
    for process in "$@"; do
        runs "${process%/*}" "${process#*/}" || continue
        # shellcheck disable=SC2046 # one word for each
        kill -s KILL $(stop_tree "${process%/*}") 2>/dev/null || :
    done
}

# Keeping a lock or znode.

# now: sets now to a time in hundredths of a second. The clock continues while the machine is suspended.
now() {
    read -r now _ </proc/uptime
    now=${now%.*}${now#*.}
}

# seconds HUNDREDTHS
seconds() { printf '%d.%02d' "$(($1 / 100))" "$(($1 % 100))"; }

# ask: asks the servers whether we still own path, and prints yes, no or unknown. Run it in a process of its
# own: a process that waits for the mount cannot be killed.
ask() {
    is_same_session || { echo no; return; }
    # sync(1) waits until the leader has confirmed the session.
    synced=yes answered=0
    sync -- "$path" 2>/dev/null || synced=''
    exists "$path" || answered=$?
    if [ "$answered" -eq 0 ] && [ "$found" != "$ours" ]; then
        # Another client has created it again.
        answered=1
    fi
    is_same_session || answered=1
    case $answered$synced in
        0yes) echo yes ;;
        1*) echo no ;;
        *) echo unknown ;;
    esac
}

# hold: call it after creating or locking path. Waits until the servers confirm that we own it; fails if we do
# not.
hold() {
    while :; do
        now
        confirmed=$now answered=0
        exists "$path" || answered=$?
        ours=$found
        [ "$answered" -ne 1 ] || return
        [ "$answered" -ne 0 ] || case $(ask) in
            yes) return 0 ;;
            no) return 1 ;;
        esac
        [ -r "$status/state" ] || fail "$path: not mounted"
        await sleep 0.1
    done
}

# check_lock_name: a suffix after a final @ would become a part of the name.
check_lock_name() {
    case $path in *@) fail "$path: the name of a lock must not end with @" ;; esac
}

# keep PID: ends PID when we may no longer own path. Call it after hold.
keep() {
    (keeper "$1" &)
}

# Detaches a helper process from the command: signals are meant for the command, and an inherited descriptor
# may be the lock.
detach() {
    trap '' HUP INT QUIT TERM TSTP
    trap - EXIT
    exec </dev/null >/dev/null 7<&- 8<&- 9<&-
    cd /
}

keeper() {
    detach
    read_start "$1" || return 0
    kept=$1 start=$started
    # Most commands end before a watch would be set up. The first question covers this time.
    sleep 0.05
    runs "$kept" "$start" || return 0
    read -r keeper _ </proc/self/stat
    make_pipe
    number=0 pending='' ask_at=0
    while :; do
        watch_path
        now
        end_at=$((confirmed + timeout * 2 / 3))
        [ "$now" -lt "$end_at" ] || break
        if [ -z "$pending" ] && [ "$now" -ge "$ask_at" ]; then
            number=$((number + 1)) pending=yes asked_at=$now
            (echo "$number $(ask)" >&8) &
        fi
        due=$ask_at
        [ -z "$pending" ] || due=$end_at
        hear "$((due - now))"
        runs "$kept" "$start" || break
        case $heard in
            event) ask_at=0 ;;
            "$number yes") confirmed=$asked_at pending='' ask_at=$((asked_at + timeout / 6)) ;;
            "$number unknown") now; pending='' ask_at=$((now + 10)) ;;
            "$number no") break ;;
        esac
    done
    if runs "$kept" "$start"; then
        case ${heard-} in
            "$number no") end_now ;;
            *) end_silent ;;
        esac
    fi
    kill -s KILL "$watcher" 2>/dev/null || :
}

# hear HUNDREDTHS: sets heard to the next line from the pipe, or to nothing after this time.
hear() {
    wait_for_line=$1
    [ "$wait_for_line" -gt 0 ] || wait_for_line=1
    # read consumes only one line. Hides the shell's message about killed processes.
    # shellcheck disable=SC2016 # the inner shell reads it
    { heard=$(timeout --signal=KILL "$(seconds "$wait_for_line")" sh -c 'read -r line && echo "$line"' <&8) || :; } 2>/dev/null
}

# Reports the deletion of path to the pipe.
watch_path() {
    [ -z "$watcher" ] || ! kill -0 "$watcher" 2>/dev/null || return 0
    inotifywait -q --format event --timeout 60 --event delete_self -- "$path" >&8 2>/dev/null &
    watcher=$!
}

end_now() {
    say "$path lost: killing the command"
    # shellcheck disable=SC2046 # one word for each
    kill_all $(tree "$kept")
}

end_silent() {
    doomed=$(tree "$kept")
    say "$path: no answer from the servers: sent SIGTERM to the command, SIGKILL follows in $(seconds "$((timeout / 6))") s"
    # shellcheck disable=SC2086 # one word for each
    signal TERM $doomed
    killed_at=$((confirmed + timeout * 5 / 6))
    now
    while [ "$now" -lt "$killed_at" ]; do
        sleep 0.05
        now
        running=''
        for process in $doomed; do
            ! runs "${process%/*}" "${process#*/}" || running=yes
        done
        [ -n "$running" ] || return 0
    done
    # shellcheck disable=SC2086 # one word for each
    kill_all $doomed
}

# in_foreground: checks whether the command gets the terminal's signals directly.
in_foreground() {
    read_stat $$ || return
    # shellcheck disable=SC2086 # words are meant
    set -- $fields
    [ "$3" = "$6" ]
}

pass_on() {
    case $1 in
        INT | QUIT) in_foreground && return ;;
    esac
    kill -s "$1" "$child" 2>/dev/null || :
}

# run CMD…: runs a command under a keeper, passes signals on, and sets code to its exit status.
run() {
    for name in HUP INT QUIT TERM USR1 USR2; do
        # shellcheck disable=SC2064 # now is right
        trap "pass_on $name" "$name"
    done
    # Shells start background commands with some signals ignored.
    exec 7<&0
    env --default-signal=INT,QUIT -- "$@" <&7 7<&- &
    child=$!
    exec 7<&-
    keep "$child"
    while :; do
        code=0
        wait "$child" || code=$?
        # wait also returns when a signal arrives.
        kill -0 "$child" 2>/dev/null || break
    done
}

# lock_and_run --shared|--exclusive CMD…: locks the file path, then replaces this process with the command.
lock_and_run() {
    mode=$1
    shift
    while :; do
        read_session || fail "$path: not mounted"
        # Creates the file if it is missing, and never changes it.
        command exec 9>>"$path" || exit 1
        await flock "$mode" 9 || fail "cannot lock $path"
        # If the session was lost meanwhile, the lock belongs to the new session: read that and try again.
        if hold; then break; fi
        command exec 9>&-
    done
    keep $$
    exec "$@"
}

# Registration.

# register DIRECTORY NAME VALUE: keeps the file NAME with VALUE in DIRECTORY while this process runs, even
# after exec. Creates it again in the mount's next session if this one ends, but not if another client deletes
# it.
register() {
    check_name "$2"
    path=$1/$2 value=$3
    hidden=$1/.$2.$(uname -n).$$
    announced=''
    while :; do
        placed=0
        place $$ || placed=$?
        case $placed in
            0) break ;;
            1) ;;
            *) exit 1 ;;
        esac
        [ -n "$announced" ] || say "$path exists: waiting until it is deleted"
        announced=yes
        wait_for delete_self "$path"
    done
    (registrar $$ &)
}

# Rejects names that contain separators or have a meaning on the mount.
check_name() {
    case $1 in
        '' | .* | *[!A-Za-z0-9._:+-]*) fail "invalid name '$1': use letters, digits and ._:+-, not starting with a dot" ;;
    esac
}

# place PID: creates the complete file, to be deleted when PID ends. Returns 1 if it exists, 2 on errors.
place() {
    read_session || { say "$path: not mounted"; return 2; }
    printf '%s\n' "$value" >"$hidden@pid=$1" || return 2
    # --no-clobber does not report whether it has moved the file.
    mv --no-clobber --no-target-directory -- "$hidden" "$path" || return 2
    left=0
    exists "$hidden" || left=$?
    [ "$left" -ne 1 ] || return 0
    rm -f -- "$hidden"
    [ "$left" -eq 0 ] && return 1
    say "$found"
    return 2
}

registrar() {
    detach
    read_start "$1" || return 0
    registered=$1 start=$started
    while :; do
        inotifywait -qq --timeout "$LOOK_INTERVAL" --event delete_self,modify -- "$path" "$status/state" 2>/dev/null ||
            sleep 0.1
        runs "$registered" "$start" || return 0
        # It cannot be read while the mount is disconnected.
        read_mount_session || continue
        if [ "$mount_session" != "$session" ]; then
            [ "$(cat "$status/state" 2>/dev/null)" = connected ] || continue
            before=$session
            if place "$registered" 2>/dev/null; then
                say "$path: registered again in a new session"
            else
                session=$before
            fi
            continue
        fi
        is_there=0
        exists "$path" || is_there=$?
        # Check the session last: the file disappears together with it.
        if [ "$is_there" -eq 1 ] && is_same_session && runs "$registered" "$start"; then
            say "$path: no longer registered: another client deleted it; the command continues"
            return
        fi
    done
}
