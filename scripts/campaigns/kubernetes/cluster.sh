# shellcheck shell=bash disable=SC2154 # test-kubernetes sets state and binaries
# Sourced by scripts/campaigns/test-kubernetes. Starts and stops the hosts of a cluster: `hub` has the control plane and DNS, 1 to 3
# are nodes, and 9 runs Docker. Each has its own namespaces and no default route, and runs scripts/campaigns/kubernetes/host.

tools=$PWD/target/tools/kubernetes
controllers=(cpu cpuacct cpuset memory devices freezer blkio pids systemd)

# Debian's daemons are only unpacked, so that none is started.
install_cluster() {
    local package
    if [ ! -x "$tools/conda/bin/kubelet" ]; then
        has micromamba || fail "micromamba not found: it installs Kubernetes from conda-forge"
        say "installing from conda-forge into $tools: Kubernetes, etcd and CoreDNS"
        micromamba create --quiet --yes --prefix "$tools/conda" --override-channels --channel conda-forge \
            kubernetes-{server,node,client}=1.34 etcd coredns >&2
    fi
    if [ ! -d "$tools/deb" ]; then
        say "unpacking Docker, containerd and runc into $tools"
        env --chdir "$state" apt-get download --quiet --quiet docker.io containerd runc containernetworking-plugins tini
        for package in "$state"/*.deb; do dpkg-deb --extract "$package" "$tools/deb.new"; done
        mv "$tools/deb.new" "$tools/deb"
    fi
    debian_system libssl3,netcat-openbsd,inotify-tools "$state"
    environment=(env -i "PATH=$tools/deb/usr/bin:$tools/deb/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin:$tools/conda/bin:$binaries"
        "HOME=$state" "KUBECONFIG=$state/kubeconfig" GOGC=400)
}

# soon SECONDS COMMAND…: repeats a command until it succeeds.
soon() {
    local end=$((SECONDS + $1))
    until "${@:2}" >"$state/last" 2>&1; do
        [ $SECONDS -lt $end ] || fail "timed out after $1 s: ${*:2}"$'\n'"$(tail "$state/last")"
        sleep 1
    done
}

# init_of HOST: prints the first process of a running host.
init_of() {
    local pid
    pid=$(cat "$state/$1.pid") && grep -qa "$state" "/proc/$pid/cmdline" && tr -d ' ' <"/proc/$pid/task/$pid/children"
}

# on HOST COMMAND…
on() {
    local pid
    pid=$(init_of "$1") && nsenter --target "$pid" --net --mount --pid --uts --ipc --wdns="$PWD" "${environment[@]}" "${@:2}"
}
kubectl() { on hub kubectl "$@"; }
docker() { on 9 docker "$@"; }

# cgroups: prints the cluster's directory for each controller, below those of this process.
cgroups() {
    local name
    for name in "${controllers[@]}"; do
        echo "/sys/fs/cgroup/$name$(sed -En "s/^[0-9]+:(name=)?$name://p" "/proc/$$/cgroup")/znodefs-$$"
    done
}

# enter_cgroups HOST: moves this subshell.
enter_cgroups() {
    local group directory file
    for group in $(cgroups); do
        for directory in "$group" "$group/$1"; do
            mkdir -p "$directory"
            [[ $directory != */cpuset/* ]] ||
                for file in cpuset.{cpus,mems}; do cat "$directory/../$file" >"$directory/$file"; done
        done
        echo $BASHPID >"$group/$1/cgroup.procs"
    done
}

# boot HOST
boot() {
    rm -f "$state/$1.wired"
    (
        enter_cgroups "$1"
        echo $BASHPID >"$state/$1.pid"
        exec setsid "${environment[@]}" unshare --net --mount --pid --uts --ipc --cgroup --fork --kill-child --mount-proc \
            tini-static -- "$PWD/scripts/campaigns/kubernetes/host" "$1" "$state" "$tools" "${controllers[@]}"
    ) </dev/null >>"$state/$1.log" 2>&1 &
    disown
    soon 20 on "$1" test -e /run/booted
    [ "$1" != hub ] || return 0
    on hub ip link delete "v$1" 2>/dev/null || true
    nsenter --target "$(init_of hub)" --net ip link add "v$1" up master lan type veth \
        peer eth0 address "02:00:00:00:00:0$1" netns "$(init_of "$1")"
    touch "$state/$1.wired"
}

# power_off HOST: its connections fall silent.
power_off() {
    local pid
    pid=$(init_of "$1" 2>/dev/null) || return 0
    [ "$1" = hub ] || on hub ip link set "v$1" down || true
    kill -9 "$pid"
    soon 30 test ! -e "/proc/$pid"
    rm "$state/$1.pid"
}

start_cluster() {
    local token host
    openssl req -x509 -newkey rsa:2048 -nodes -keyout "$state/key" -out "$state/crt" -subj /CN=cluster \
        -addext subjectAltName=IP:10.88.0.1 2>/dev/null
    token=$(openssl rand -hex 16)
    echo "$token,admin,admin,system:masters" >"$state/tokens"
    cat >"$state/kubeconfig" <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{ name: test, context: { cluster: test, user: test } }]
users: [{ name: test, user: { token: '$token' } }]
clusters: [{ name: test, cluster: { server: 'https://10.88.0.1:6443', certificate-authority: '$state/crt' } }]
END
    for host in hub 9 1 2 3; do boot $host; done
    soon 90 docker info
    build_images
    soon 120 kubectl wait --for condition=Ready node/node{1,2,3}
    say "the cluster is up after $SECONDS s"
}

# The base images are stand-ins.
build_images() {
    mkdir "$state"/{pause,rust,source}
    docker import --change 'ENV PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' "$debian_archive" debootstrap
    printf 'FROM debootstrap\nRUN : >/etc/apt/sources.list\n' | docker build --quiet --tag debian:bookworm-slim -
    cp "$tools/deb/usr/bin/tini-static" "$state/pause"
    printf 'FROM debian:bookworm-slim\nCOPY tini-static /\nENTRYPOINT ["/tini-static", "-s", "sleep", "infinity"]\n' \
        >"$state/pause/Dockerfile"
    docker build --quiet --tag pause:1 "$state/pause"
    cp -r scripts docs "$state/source"
    build_image "$state/source" "$binaries"
    # shellcheck disable=SC2034 # checks.sh reads it
    image=$(image_of .)
} >"$state/images.log"

# image_of SOURCES: prints the tag that their guide gives to the image.
image_of() { grep '^docker build' "$1/docs/containers.md" | grep -o 'znodefs:[0-9.]*'; }

# build_image SOURCES BINARIES: builds the image as their guide says, and gives it to the nodes. The stand-in for Rust's image
# holds the programs, so the first stage runs without cargo.
build_image() {
    local program node
    for program in znode znoded znode-mount; do strip -o "$state/rust/$program" "$2/$program"; done
    printf 'FROM debian:bookworm-slim\nCOPY znode* /built/\nENV BINARIES=/built\nRUN ln -s /bin/true /bin/strip\n' \
        >"$state/rust/Dockerfile"
    docker build --quiet --tag "$(grep -o 'rust:[^ ]*' "$1/scripts/container/Containerfile")" "$state/rust"
    on 9 env --chdir "$1" sh -c "$(grep '^docker build' "$1/docs/containers.md")"
    docker save --output "$state/images.tar" pause:1 "$(image_of "$1")"
    for node in 1 2 3; do soon 60 on $node ctr --namespace k8s.io images import "$state/images.tar"; done
}

stop_cluster() {
    local code=$? host group
    if [ $code -ne 0 ]; then kubectl get pods --all-namespaces --output wide >&2 2>/dev/null || true; fi
    for host in 1 2 3 9 hub; do power_off $host; done
    for group in $(cgroups); do [ ! -d "$group" ] || soon 20 find "$group" -depth -type d -delete; done
    chattr -R -f -i "$state"/host*/mnt || true
    # All mounts were in private namespaces, so rm cannot reach them.
    rm -rf --one-file-system "$state"
}
