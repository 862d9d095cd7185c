# shellcheck shell=bash
# Sourced by install.sh. Checks the machine, and installs the system's packages. Works with the tools of BusyBox.

# The root of the checkout.
source_root=$(CDPATH='' cd "${BASH_SOURCE[0]%/*}/../.." && pwd)

say() { printf '%s\n' "$*" >&2; }
fail() { say "${0##*/}: $*"; exit 1; }
has() { command -v "$1" >/dev/null; }
is_root() { [ "$(id -u)" -eq 0 ]; }

as_root() {
    if is_root; then
        "$@"
    else
        has sudo || fail "sudo not found: run this as root: $*"
        sudo "$@"
    fi
}

# is_present PACKAGE: looks for the program, header or library that a Debian package would install.
is_present() {
    [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$1" 2>/dev/null)" != installed ] || return 0
    case $1 in
        attr) has getfattr ;;
        busybox | fish | git | logrotate | make | nano | openssl | pkg-config | python3 | rsync) has "$1" ;;
        chromium | curl | entr | faketime | npm | shellcheck | sqlite3 | strace | stress-ng | tmux | vim | zsh) has "$1" ;;
        default-jdk-headless) has javac ;;
        default-jre-headless) has java ;;
        e2fsprogs) has chattr ;;
        maven) has mvn ;;
        fuse3) has fusermount3 ;;
        gcc) has cc ;;
        groff-base) has groff ;;
        inotify-tools) has inotifywait ;;
        iproute2) has ss ;;
        libc6-dev) cc -E - <<<'#include <stdio.h>' ;;
        libssl-dev) pkg-config --atleast-version 3 openssl || [ -e /usr/include/openssl/provider.h ] ;;
        nodejs) has node ;;
        procps) has pgrep ;;
        systemd) has systemctl ;;
        python3-venv) python3 -c 'import ensurepip' ;;
        *) false ;;
    esac >/dev/null 2>&1
}

# package_name MANAGER PACKAGE: prints what another distribution calls a Debian package.
package_name() {
    case $1:$2 in
        dnf:libc6-dev | zypper:libc6-dev) echo glibc-devel ;;
        pacman:libc6-dev) echo glibc ;;
        dnf:libssl-dev) echo openssl-devel ;;
        zypper:libssl-dev) echo libopenssl-devel ;;
        pacman:libssl-dev) echo openssl ;;
        dnf:pkg-config) echo pkgconf-pkg-config ;;
        pacman:pkg-config) echo pkgconf ;;
        pacman:python3*) echo python ;;
        dnf:python3-venv | zypper:python3-venv) echo python3 ;;
        *) echo "$2" ;;
    esac
}

# Fails with the command that installs these packages here.
ask_to_install() {
    local command manager package
    for command in 'dnf install' 'pacman -S' 'zypper install' 'apt-get install'; do
        manager=${command% *}
        has "$manager" || continue
        for package in "$@"; do command+=" $(package_name "$manager" "$package")"; done
        is_root || has sudo || fail "packages are missing, and sudo was not found: run this as root: $command"
        fail "packages are missing: run this as root: $command"
    done
    fail "packages are missing: install what Debian calls $*"
}

# debian_packages PACKAGE…
debian_packages() {
    local package missing=()
    for package in "$@"; do
        is_present "$package" || missing+=("$package")
    done
    [ "${#missing[@]}" -eq 0 ] && return
    if ! has apt-get || ! has dpkg || ! { is_root || has sudo; }; then ask_to_install "${missing[@]}"; fi
    say "installing Debian packages: ${missing[*]}"
    as_root apt-get update --quiet --quiet
    as_root env DEBIAN_FRONTEND=noninteractive \
        apt-get install --quiet --quiet --yes --no-install-recommends "${missing[@]}" >&2
}

need_linux() {
    [ "$(uname -s)" = Linux ] || fail "znodefs runs only on Linux, and this is $(uname -s): use a virtual machine"
}

# rustup_toolchain VERSION: prints the directory with the programs of that Rust, and fetches it unless rustup has it.
rustup_toolchain() (
    has rustup || exit
    find_cargo() { RUSTUP_AUTO_INSTALL=0 rustup which --toolchain "$1" cargo 2>/dev/null; }
    # In the user's own directory, a first toolchain would become the default.
    find_cargo "$1" >/dev/null || export RUSTUP_HOME=$source_root/target/tools/rustup
    if ! find_cargo "$1" >/dev/null; then
        say "installing with rustup into target/tools: Rust $1"
        rustup toolchain install "$1" --no-self-update --profile minimal --component clippy,rustfmt >&2 || exit
    fi
    dirname "$(find_cargo "$1")"
)

# conda_toolchain VERSION: the same with micromamba.
conda_toolchain() {
    local prefix=$source_root/target/tools/rust-$1
    has micromamba || return
    if [ ! -x "$prefix/bin/cargo" ]; then
        say "installing from conda-forge into target/tools: Rust $1"
        micromamba create --quiet --yes --prefix "$prefix" --override-channels --channel conda-forge "rust=$1" >&2 || return
    fi
    echo "$prefix/bin"
}

# need_rust [PACKAGE…]: installs a linker, the headers of OpenSSL and these packages. If Rust is missing or too old,
# puts another one into the PATH of this script.
need_rust() {
    local minor_min=100 version minor toolchain problem='Rust not found'
    local wanted=1.$minor_min.0 cargo_programs=${CARGO_HOME:-${HOME:-}/.cargo}/bin
    need_linux
    [[ $(ldd --version 2>&1) != musl* ]] || fail "znodefs needs glibc, and this system has musl: use a container with Debian"
    # Non-login shells may not have rustup's directory in PATH.
    has cargo || PATH=$PATH:$cargo_programs
    if read -r _ version _ < <(cargo --version 2>/dev/null); then problem="Rust $version is too old"; fi
    IFS=. read -r _ minor _ <<<"$version"
    if [ "${minor:-0}" -lt $minor_min ]; then
        toolchain=$(rustup_toolchain $wanted || conda_toolchain $wanted) ||
            fail "$problem: install 1.$minor_min or newer: curl -sSf https://sh.rustup.rs | sh"
        # Cargo prefers the subcommands in its own directory, unless PATH gives that a place.
        PATH=$toolchain:$PATH:$cargo_programs
    fi
    debian_packages gcc libc6-dev libssl-dev pkg-config "$@"
}

# Prints why this process cannot mount, or nothing if it can.
why_no_mount() {
    local cap_sys_admin=21 capabilities
    # The bounding set also limits the setuid program fusermount3.
    capabilities=$(sed -n 's/^CapBnd:[[:space:]]*//p' /proc/self/status)
    if [ ! -e /dev/fuse ]; then
        echo "/dev/fuse not found: run 'modprobe fuse', or start the container with --device /dev/fuse --cap-add SYS_ADMIN"
    elif ! (exec 3<>/dev/fuse) 2>/dev/null; then
        echo "cannot open /dev/fuse as $(id -un): run as root, or give this user or container access to the device"
    elif ! ((16#$capabilities >> cap_sys_admin & 1)); then
        echo "cannot mount without the capability CAP_SYS_ADMIN: start the container with --cap-add SYS_ADMIN"
    elif [ $EUID -ne 0 ] && grep -q '^NoNewPrivs:.1' /proc/self/status; then
        echo "fusermount3 cannot mount under no_new_privs: run as root, or start the container without no-new-privileges"
    fi
}

need_fuse() {
    local reason
    need_linux
    reason=$(why_no_mount)
    [ -z "$reason" ] || fail "$reason"
}
