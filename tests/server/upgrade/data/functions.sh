# shellcheck shell=bash
# What `record` and the tests of its samples share. They run in `sandbox`.
set -Eeuo pipefail
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
export ZNODE_SERVERS=127.0.0.1:2181
servers=()

eventually() {
    local deadline=$((SECONDS + 60))
    until "$@" &>/run/eventually.log; do
        [ $SECONDS -lt $deadline ] || { echo "timed out: $*" >&2; return 1; }
        sleep 0.1
    done
}

# refused MESSAGE COMMAND…
refused() {
    local output
    if output=$("${@:2}" 2>&1); then echo "not refused: ${*:2}" >&2; return 1; fi
    [[ $output = *"$1"* ]] || { echo "${*:2}: expected '$1', found '$output'" >&2; return 1; }
}

start_server() {
    znoded "$1" &>>"/run/znoded-${#servers[@]}.log" &
    servers+=($!)
}

# stop_servers SIGNAL
stop_servers() {
    kill "-$1" "${servers[@]}"
    wait "${servers[@]}" 2>/dev/null || [ "$1" = KILL ]
    servers=()
}

# serve DIRECTORY…: starts a standalone replica, or the members of an open ensemble, on the ports from 2181.
# $settings has further lines for them.
serve() {
    local id
    for id in $(seq $#); do
        {
            printf '%s\n' "dataDir=$PWD/${!id}" "clientPort=218$id" clientPortAddress=127.0.0.1 preAllocSize=16 \
                extendedTypesEnabled=true maxSessionTimeout=3600000 "${settings:-}"
            # The znodes with a time to live must outlast the test, however old the sample is.
            echo znode.container.checkIntervalMs=3600000
            [ $# = 1 ] || seq $# | sed 's/.*/server.&=127.0.0.1:288&:388&/'
        } >"/run/$id.cfg"
        start_server "/run/$id.cfg"
    done
    for id in $(seq $#); do eventually znode --servers "127.0.0.1:218$id" ls --sync /; done
}

# Starts the members of the closed ensemble.
serve_closed() {
    local host
    for host in closed/127.*; do start_server "$host/etc/znodefs/zoo.cfg"; done
    for host in closed/127.*; do eventually as prod --servers "${host#*/}:2281" ls --sync /; done
}

# as NAME ARGUMENT…: runs znode with the files of a host or service of the closed ensemble, or with those of the directory `prod`.
as() {
    local file=closed/$1/etc/znodefs/client.conf
    [ -e "$file" ] || file=closed/$1/etc/znodefs/users/1/client.conf
    [ -e "$file" ] || file=closed/$1/client.conf
    env --unset ZNODE_SERVERS ZNODE_CONFIG="$file" znode "${@:2}"
}

# The session outlasts a test, and so do its locks.
mount_tree() {
    mkdir -p /run/mnt
    znode-mount -f -o timeout=3600 127.0.0.1:2181 /run/mnt &>>/run/mount.log &
    eventually test -d /run/mnt/zookeeper
}

# show_files DIRECTORY [FORMAT]: prints the files below a directory, with further fields of find(1).
show_files() (
    cd "$1"
    find . -mindepth 1 -name .znode-mirror -prune -o -printf "%p %y %m %U:%G %l ${2:-}\n" | sort
    find . -name .znode-mirror -prune -o -type f -exec cksum {} + | sort
)

# Prints all that a mount stores about /files.
show_mount() (
    show_files /run/mnt/files
    cd /run/mnt/files
    stat --format '%n %.9X %.9Y' dated
    getfattr --dump attributes
)
