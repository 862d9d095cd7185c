# shellcheck shell=sh disable=SC2013,SC2034,SC2046,SC2086,SC2154 # words are meant; the recipes share variables
# Sourced by the recipes. Needs flock, inotify-tools, and the coreutils of GNU, uutils or BusyBox.
#
# The mount protects the tree from a holder that has lost its lock. A keeper protects everything else: it ends the
# command before another client can take over. Starting processes takes most of a recipe's time, so the way to a
# free lock uses builtins.

# Seconds between checks while waiting, in case inotify misses a change.
LOOK_INTERVAL=5
# How many attempts in a row may fail with ESTALE.
STALE_MAX=10
NEWLINE='
'
waiting='' watcher='' held_in='' confirmed=0 answer='' stale=0 warned=$NEWLINE

usage() { sed -n 's/^#   /usage: /p' "$0" >&2; exit 2; }
say() { printf '%s: %s\n' "${0##*/}" "$*" >&2; }
fail() { say "$*"; exit 1; }

# capture CMD…: runs a command, and sets output to all that it prints. An error ends with the words of strerror(3).
capture() { output=$(export LC_ALL=C; "$@" 2>&1) || { reword "${output#"$1": }"; return 1; }; }

# reword ERROR: sets output. uutils has words of its own, and sometimes names no file.
reword() {
    output=${1%' (os error '*}
    case $output in *': '*) ;; *) output="${path:-.}: $output" ;; esac
    case $output in
        *': Already exists') output="${output%: *}: File exists" ;;
        *': Timed out' | *': Operation timed out') output="${output%: *}: Connection timed out" ;;
    esac
}

# store FILE: writes standard input. Only fsync makes every set of tools report a failed commit.
store() { dd of="$1" bs=65536 conv=fsync status=none; }

# load FILE: prints it. The cat of uutils 0.0.30 takes an error for the end of the file.
load() { dd if="$1" bs=65536 conv=notrunc status=none; }

# catch_up PATH: waits for an answer of the leader. The sync of uutils ignores PATH without -d, and 0.0.30 ignores errors.
catch_up() {
    sync -d -- "$1" && read -r state <"$status/state" || return
    [ "$state" = connected ] || { echo "$1: Connection timed out" >&2; return 1; }
}

# on_mount PATH: sets path to the absolute PATH, parent to its directory, and status to the status directory of its
# mount. Fails unless all that PATH can refer to is on that mount.
on_mount() {
    command -v inotifywait >/dev/null || fail "inotifywait not found: install the package inotify-tools"
    case $1 in
        '' | . | .. | */. | */.. | */) resolve "$1" ;;
        */*) as_directory "${1%/*}" && resolve "$path/" && path=${path%/}/${1##*/} ;;
        *) resolve . && path=${path%/}/$1 ;;
    esac
    parent=${path%/*}/
    identify "$parent" || fail "$parent: cannot open the directory"
    # The topmost @status counts: below the root, any client can create one.
    own_mount=$mount_id root='' rest=${parent#/}
    until [ -f "$root/@status/session" ] && ! is_elsewhere "$root/@status/session"; do
        [ -n "$rest" ] || fail "$1: not on a znodefs mount"
        root=$root/${rest%%/*} rest=${rest#*/}
    done
    status=$root/@status
    { ! identify "$root/.." || [ "$mount_id" != "$own_mount" ]; } && read_session || fail "$1: not on a znodefs mount"
    if [ -L "$path" ]; then
        # BusyBox has no -m, and resolves a dangling link wrongly.
        target=$(realpath -m "$path" 2>/dev/null) || target=$([ ! -e "$path" ] || realpath "$path")
        case $target in
            "$root"/*) ;;
            *) fail "$1: symbolic link that leaves the mount" ;;
        esac
    fi
    ! is_elsewhere "$path" || fail "$1: not on a znodefs mount"
}

is_elsewhere() { identify "$1" && [ "$mount_id" != "$own_mount" ]; }

# identify PATH: sets mount_id, and inode since Linux 5.14.
identify() {
    inode=''
    {
        while read -r key number; do
            case $key in mnt_id:) mount_id=$number ;; ino:) inode=$number ;; esac
        done 3<"$1" </proc/self/fdinfo/3
    } 2>/dev/null
}

# as_directory PATH: sets path to a name under which PATH is a directory. Other clients create parents with
# zero bytes, which a mount shows as files until their first child.
as_directory() {
    path=$1
    if [ -f "$1" ] && [ ! -s "$1" ] && [ -d "$1@dir" ]; then path=$1@dir; fi
}

# resolve PATH: sets path to the absolute PATH without symbolic links. The shell's pwd reports no failure.
resolve() {
    path=$(exec 2>/dev/null; [ -d "$1" ] && CDPATH='' cd -P -- "$1" && pwd -P) || :
    case $path in /*) return ;; esac
    case $1 in -* | .) set -- "./$1" ;; esac
    capture realpath "$1" || fail "$output"
    path=$output
}

# Reads the mount's session, and its timeout in hundredths of a second.
read_session() { { read -r session && read -r _ timeout; } 2>/dev/null <"$status/session" && timeout=$((timeout / 10)); }

# Compares the session with held_in, which the first call sets if it is empty.
is_same_session() { read_session && [ "${held_in:=$session}" = "$session" ]; }

need_mount() { [ -r "$status/state" ] || fail "$1: not mounted"; }

# list_members DIRECTORY: sets members to the names in it, each followed by a newline, which no name contains.
list_members() {
    until members=$(QUOTING_STYLE=literal ls -- "$1" 2>/dev/null); do
        # The ls of BusyBox also fails if a member leaves meanwhile.
        capture ls -- "$1" || case $output in "$1"/*': No such file or directory') ;; *) say "$output"; return 1 ;; esac
    done
    members=$NEWLINE${members:+$members$NEWLINE} data=$NEWLINE@data$NEWLINE
    case $members in *"$data"*) members=${members%"$data"*}$NEWLINE${members#*"$data"} ;; esac
    members=${members#?}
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
    [ ! -L "$1" ] && value=$(load "$1" 2>/dev/null) || return
    case $value in
        *[[:cntrl:]]*) value=$(printf %s "$value" | tr '\001-\010\012-\037\177' '?') ;;
    esac
}

# is_missing PATH: unlike test -e, it does not take an outage for an answer. Sets error if it cannot tell.
is_missing() {
    error=''
    capture stat -- "$1" && return 1
    # Without the mount, every path is missing.
    [ -r "$status/state" ] || output="$1: not mounted"
    case $output in *': No such file or directory') ;; *) error=$output; return 1 ;; esac
}

# is_closed PATH: succeeds if we may not read PATH, as opposed to an outage, and warns once.
is_closed() {
    capture head -c 0 -- "$1" && return 1
    case $output in *': Permission denied') ;; *) return 1 ;; esac
    case $warned in *"$NEWLINE$1$NEWLINE"*) return ;; esac
    warned=$warned$1$NEWLINE
    say "$1: Permission denied: skipped (its writer's umask or host excludes us: see 'znode access')"
}

# attempt CMD…: runs a command, and sets output to all that it prints. Fails if it has lost a race or the servers.
# Any other error ends the recipe, since waiting would not help.
attempt() {
    capture "$@" && stale=0 && return
    check_error "$output"
}

check_error() {
    case $1 in
        *': File exists' | *': No such file or directory' | *': Connection timed out') stale=0 ;;
        # It passes if the session was lost meanwhile, and stays if this process has lost another lock.
        *': Stale file handle') [ "$((stale += 1))" -lt "$STALE_MAX" ] || fail "$1" ;;
        *) need_mount "$path"; fail "$1" ;;
    esac
    return 1
}

# Waiting. A signal ends the wait and the recipe. It may arrive more than once, since the process group gets it
# too, and must not interrupt the cleanup.

ignore_signals() { trap '' HUP INT QUIT TERM; }
stop_waiting() {
    ignore_signals
    kill $waiting $watcher 2>/dev/null || :
}
exit_on_signals() {
    trap 'ignore_signals; exit 129' HUP
    trap 'ignore_signals; exit 130' INT
    trap 'ignore_signals; exit 131' QUIT
    trap 'ignore_signals; exit 143' TERM
}
trap stop_waiting EXIT
exit_on_signals

# Shells start background commands with SIGINT and SIGQUIT ignored. Sets signal_reset to a command that undoes that, if
# env can.
find_signal_reset() {
    signal_reset='env --default-signal=INT,QUIT --'
    $signal_reset >/dev/null 2>&1 || signal_reset=''
}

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
    pipe=$(mktemp -d 2>/dev/null || mktemp -d /dev/shm/tmp.XXXXXX) && mkfifo "$pipe/pipe" || return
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
        inotifywait --format event --timeout "$LOOK_INTERVAL" --event create,modify,close_write,move,delete,delete_self \
            -- "$directory" "$status/state" >&8 2>&1 8>&- </dev/null &
        watcher=$!
        while read -r line <&8; do
            case $line in
                'Setting up watches.' | event) ;;
                # No change is missed from here on.
                'Watches established.') break ;;
                # The directory cannot be watched, perhaps because it is missing.
                *) need_mount "$directory"; await sleep 1; break ;;
            esac
        done
        if "$@"; then break; fi
        wait "$watcher" 2>/dev/null || :
    done
    kill "$watcher" 2>/dev/null || :
    watcher=''
    exec 8>&-
}

# if_changed PRODUCER CMD…: a condition that is never true. Runs CMD with the output of PRODUCER on standard
# input if that has changed. Uses the directory $values for its files.
if_changed() {
    "$1" >"$values/new" || return
    shift
    # Hides the shell's message about the signal that ended the command.
    {
        ! cmp -s -- "$values/new" "$values/last" && mv -- "$values/new" "$values/last"
    } 2>/dev/null || return
    find_signal_reset
    # shellcheck disable=SC2016 # the inner shell reads these
    await $signal_reset sh -c 'exec "$@" <"$0"' "$values/last" "$@" ||
        say "$1 failed with exit status $awaited"
    return 1
}

# Locks.

# now: sets now to a time in hundredths of a second. The clock continues while the machine is suspended.
now() { read -r now _ </proc/uptime && now=${now%.*}${now#*.}; }

# claim DIRECTORY: creates it, or fails and sets output. The mkdir of uutils before 0.12 also exits with 0 if it has
# lost a race, but then prints nothing.
claim() {
    answer=$(ignore_signals; LC_ALL=C exec mkdir -v -- "$1" 2>&1) || :
    has_claimed && return
    answer=${answer:-$1: File exists}
    reword "${answer#mkdir: }"
    return 1
}

# Also right in a trap that interrupts claim.
has_claimed() { case ${answer#mkdir: } in 'created directory'*) ;; *) return 1 ;; esac; }

# make_lock SUFFIX: waits until it has claimed the directory path.
make_lock() {
    case $path in *@) fail "$path: the name of a lock must not end with @" ;; esac
    until try_lock "$1"; do
        # All waiters wake up together. Those that have lost leave the processors to the holders for a moment.
        await sleep 0.1
        need_mount "$path"
    done
}

try_lock() {
    [ ! -e "$path" ] || { wait_for delete_self "$path"; need_mount "$path"; [ ! -e "$path" ]; } || return
    now
    confirmed=$now held_in='' ours=''
    claim "$path@$1" && return
    case $output in
        *': File exists' | *': Stale file handle') check_error "$output" ;;
        *) fail "$output" ;;
    esac
}

# Removes the directory path, unless it has another holder by now. The mount refuses a removal that comes too late.
remove_lock() {
    until read_inode && [ "$inode" != "${ours:-$inode}" ] || answer=$(LC_ALL=C exec rmdir -- "$path" 2>&1); do
        reword "$answer"
        case $output in *': Connection timed out') ;; *) break ;; esac
    done
    answer=''
}

# lock_and_run --shared|--exclusive CMD…: locks the file path, then replaces this process with the command.
lock_and_run() {
    find_signal_reset
    mode=$1
    shift
    while :; do
        read_session || fail "$path: not mounted"
        held_in=$session
        # Creates the file if it is missing, and never changes it.
        command exec 9>>"$path" || exit 1
        # ksh passes a descriptor on only if the command names it.
        await flock "$mode" 9 9>&9 || fail "cannot lock $path"
        if hold; then break; fi
        command exec 9>&-
        # The file must be readable too.
        attempt head -c 0 -- "$path" || :
    done
    (keep $$ &)
    exec "$@" 9>&9
}

read_inode() { identify "$path" && inode=${inode:-$(stat -L -c %i -- "$path" 2>/dev/null)}; }

# confirm: fails if we have lost path. Advances confirmed if the leader has answered in our session.
confirm() {
    now
    if catch_up "$path" 2>/dev/null; then confirmed=$now; else sleep 0.1; fi
    is_same_session && read_inode && [ "$inode" = "$ours" ]
}

# hold: call it after creating or locking path. Waits for a recent confirmation; fails if we have lost path.
hold() { read_inode && ours=$inode && confirm_if_old; }

confirm_if_old() {
    while now && [ "$now" -gt "$((confirmed + timeout / 6))" ]; do
        is_same_session && confirm || return
    done
}

# run CMD…: runs a command under a keeper, passes signals on, and sets code to its exit status.
run() {
    find_signal_reset
    # shellcheck disable=SC2064 # now is right
    for name in HUP INT QUIT TERM USR1 USR2; do trap "pass_on $name" "$name"; done
    { (exec $signal_reset "$@") <&7 7<&- & } 7<&0
    child=$!
    keep "$child" &
    # wait also returns when a signal arrives.
    until { code=0; wait "$child" || code=$?; ! kill -0 "$child" 2>/dev/null; }; do :; done
    # ksh reports signal N as 256 + N.
    [ "$code" -lt 256 ] || code=$((code - 128))
    # Shells do not report this signal.
    kill -s PIPE $! 2>/dev/null || :
}

pass_on() {
    read_stat /proc/$$ && set -- "$1" $fields
    case $1,$signal_reset in
        # The command ignores these.
        INT, | QUIT,) set -- TERM ;;
        # In the foreground, the command gets the terminal's signals directly.
        INT,* | QUIT,*) [ "$4" != "$7" ] || return 0 ;;
    esac
    kill -s "$1" "$child" 2>/dev/null || :
}

# Helper processes.

# read_stat /proc/PID: sets fields to those after the name, which may contain anything.
read_stat() {
    fields=''
    { while read -r line; do fields=${line##*') '}; done <"$1/stat"; } 2>/dev/null && [ -n "$fields" ]
}

# detach PID: detaches this process from the command PID: signals are meant for the command, and an inherited
# descriptor may be the lock. Descriptor 6 identifies the command even if its PID is used again.
detach() {
    trap '' HUP INT QUIT TERM TSTP
    trap - EXIT
    cd /
    exec </dev/null >/dev/null 7<&- 8<&- 9<&-
    { command exec 6<"/proc/$1"; } 2>/dev/null || exit 0
}

command_runs() { read_stat /proc/self/fd/6 && [ -n "${fields##[ZX]*}" ]; }

# keep PID: ends PID and its descendants when we may no longer own path: at once if it is lost; with SIGTERM if
# the servers have not answered for two thirds of the session timeout, and with SIGKILL after another sixth.
# Call it after hold, in the background. SIGPIPE dismisses it until it starts to watch.
keep() {
    detach "$1"
    # Most commands end before a watch would be set up.
    (LC_ALL=C exec sleep 0.05 2>&-)
    command_runs || return 0
    trap '' PIPE
    read -r keeper _ </proc/self/stat
    if make_pipe; then follow_confirmations; else heard=lost; fi
    if command_runs; then
        doomed=$1
        if [ "$heard" = lost ]; then say "$path lost: killing the command"; else terminate; fi
        kill_trees $doomed
    fi
    # With -o hard, they would wait until the end of an outage.
    read -r helpers <"/proc/self/task/$keeper/children" || :
    kill_trees $helpers
}

kill_trees() { kill -s KILL $(signal_trees STOP "$@") 2>/dev/null || :; }

# Returns with heard=lost, or when the last confirmation is too old.
follow_confirmations() {
    # A process that waits for the mount cannot be interrupted.
    (exec >&8 2>/dev/null; report_confirmations) &
    heard=tick
    while [ "$heard" != lost ] && now && [ "$((left = confirmed + timeout * 2 / 3 - now))" -gt 0 ]; do
        if [ "$heard" = tick ]; then
            (exec >&8 2>/dev/null; pause "$((left < timeout / 6 ? left : timeout / 6))"; echo tick) &
        fi
        read -r heard <&8 || heard=lost
        case $heard in [0-9]*) confirmed=$heard ;; esac
    done
}

# pause HUNDREDTHS
pause() { sleep "$(($1 / 100)).$(($1 / 10 % 10))$(($1 % 10))" || :; }

# within HUNDREDTHS CMD…: runs a command with a time limit. timeout(1) counts whole seconds in BusyBox, and uutils 0.0.30
# sends no SIGKILL without an option that BusyBox lacks.
within() {
    (shift; exec "$@") &
    limited=$! code=0
    (pause "$1"; kill -s KILL "$limited") &
    wait "$limited" || code=$?
    [ "$code" -gt 128 ] || kill -s KILL $!
    return "$code"
}

# Prints the time of a confirmation every sixth of the session timeout, and "lost" at the end.
report_confirmations() {
    while command_runs && confirm; do
        echo "$confirmed"
        now
        [ "$((left = confirmed + timeout / 6 - now))" -le 0 ] ||
            within "$left" inotifywait -qq --event delete_self -- "$path" || [ $? -ne 1 ] || sleep 0.1
    done
    echo lost
}

# Sends SIGTERM, and leaves in doomed the processes that outlast the grace period.
terminate() {
    say "$path: no answer from the servers: sent SIGTERM to the command, SIGKILL follows in $((timeout * 10 / 6)) ms"
    doomed=$(signal_trees 0 $doomed)
    kill -s TERM $doomed 2>/dev/null || :
    while [ -n "$doomed" ] && now && [ "$now" -lt "$((confirmed + timeout * 5 / 6))" ]; do
        sleep 0.05
        doomed=$(for process in $doomed; do [ ! -e "/proc/$process" ] || echo "$process"; done)
    done
}

# signal_trees SIGNAL PID…: signals processes and then their descendants, and prints all PIDs.
signal_trees() {
    signal=$1
    shift
    for process; do
        # In a container without an init the keeper is a child of the command.
        [ "$process" != "$keeper" ] || continue
        ! kill -s "$signal" "$process" 2>/dev/null || echo "$process"
        # Starting cat for each process could take the whole grace period.
        for list in "/proc/$process/task/"*/children; do
            children=''
            { read -r children <"$list"; } 2>/dev/null || :
            signal_trees "$signal" $children
        done
    done
}

# Registration.

# Rejects names that contain separators or have a meaning on the mount.
check_name() {
    case $1 in
        '' | .* | *[!A-Za-z0-9._:+-]*) fail "invalid name '$1': use letters, digits and ._:+-, not starting with a dot" ;;
    esac
}

# register DIRECTORY NAME VALUE: keeps the file NAME with VALUE in DIRECTORY while this process runs, even
# after exec. Creates it again in the mount's next session if this one ends, but not if another client deletes it.
register() {
    check_name "$2"
    path=$1/$2 value=$3 hidden=$1/.$2.$(uname -n).$$ turn=$1/.$2.lock announced=''
    until place; do
        [ $? -eq 1 ] || exit 1
        [ -n "$announced" ] || say "$path exists: waiting until it is deleted"
        announced=yes
        wait_for delete_self "$path"
    done
    (registrar &)
}

# Creates the complete file. Returns 1 if it exists, 2 on errors.
place() {
    read_session || { say "$path: not mounted"; return 2; }
    printf '%s\n' "$value" | store "$hidden@pid=$$" || return 2
    # Some versions of mv -n look before they rename, so contenders take turns. Their exit status differs too.
    refusal=$(exec 2>&1; export LC_ALL=C; set -C; { [ -e "$path" ] || mv -n -T -- "$hidden" "$path"; } 7>"$turn@fd") || :
    is_missing "$hidden" && held_in=$session && return
    rm -f -- "$hidden"
    case ${error:=$refusal} in '' | *[Ff]'ile exists'* | *'existing file' | 'mv: not replacing'*) return 1 ;; esac
    say "$error"
    return 2
}

registrar() {
    detach $$
    while :; do
        inotifywait -qq --timeout "$LOOK_INTERVAL" --event delete_self,modify -- "$path" "$status/state" 2>/dev/null ||
            sleep 0.1
        command_runs || return 0
        if ! is_same_session; then
            [ "$(cat "$status/state" 2>/dev/null)" = connected ] && place 2>/dev/null || continue
            say "$path: registered again in a new session"
        # Check the session last: the file disappears together with it.
        elif is_missing "$path" && is_same_session && command_runs; then
            say "$path: no longer registered: another client deleted it; the command continues"
            return
        fi
    done
}
