# shellcheck shell=bash
# Sourced by the other scripts. Installs missing programs and prints their names.

# shellcheck source=/dev/null # it is checked on its own
. "${BASH_SOURCE[0]%/*}/prerequisites.sh"

# Runs a command and reports how long it took. If ZNODEFS_PHASES names a file, it gets a line with the seconds that
# have passed, the CPU seconds in user and kernel mode, and the command.
run() {
    local start=$SECONDS code=0 words=$*
    local TIMEFORMAT="%0R %0U %0S ${0##*/}: ${words//[%$'\n']/ }"
    say "+ $*"
    { time "$@" 2>&"$errors" {errors}>&- || code=$?; } {errors}>&2 2>>"${ZNODEFS_PHASES:-/dev/null}"
    exec {errors}>&-
    say "= $((SECONDS - start)) s: ${*:1:3}"
    return $code
}

# Prints Cargo's target directory, which its environment or configuration may have moved.
target_directory() {
    # shellcheck disable=SC2154 # prerequisites.sh sets it
    (cd "$source_root" && cargo metadata --format-version 1 --no-deps) |
        sed -n 's/.*"target_directory":"\([^"]*\)".*/\1/p' | grep . || fail "cargo metadata names no target directory"
}

# programs_of PROFILE: prints the directory into which Cargo builds the programs.
programs_of() {
    local directory
    directory=$(target_directory) && echo "$directory/${CARGO_BUILD_TARGET:+$CARGO_BUILD_TARGET/}${1/#dev/debug}"
}

# build_for_tests TARGET…: builds the three programs with tests or examples. Built apart, they would get other
# features, and every library would compile once more.
build_for_tests() { cargo build --workspace --locked --bins "$@"; }

# build_programs PROFILE [OPTION…]: builds the programs. With the profile `dev`, scripts/test reuses the whole build.
build_programs() (
    cd "$source_root" || exit
    [ "$1" = dev ] || exec cargo build --locked --bins --profile "$@"
    # Any example makes Cargo choose the features of tests. They only add code that no program can switch on.
    RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/lib/unoptimized-tests build_for_tests --example watch "${@:2}"
)

# test_program NAME: builds a program of end-to-end tests, and prints its path.
test_program() {
    local built
    built=$(cargo test --workspace --locked --color never --no-run --test "$1" 2>&1) || fail "$built"
    sed -n 's/^ *Executable .*(\(.*\))$/\1/p' <<<"$built"
}

# Makes later debug builds optimize the programs a little, which pays off in long runs.
optimize() { export CARGO_PROFILE_DEV_OPT_LEVEL=1 RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/lib/unoptimized-tests; }

# python_packages NAME==VERSION…: installs packages from PyPI into target/python.
python_packages() {
    local package name missing=()
    for package in "$@"; do
        name=${package%%==*}
        find target/python/lib/ -maxdepth 3 -iname "${name//-/_}-${package##*==}.*-info" 2>/dev/null |
            grep -q . || missing+=("$package")
    done
    [ "${#missing[@]}" -eq 0 ] && return
    debian_packages python3-venv
    say "installing from PyPI into target/python: ${missing[*]}"
    [ -x target/python/bin/python3 ] || python3 -m venv target/python
    target/python/bin/python3 -m pip install --quiet --disable-pip-version-check "${missing[@]}"
}

# cargo_tool NAME VERSION: installs the program NAME from the crate NAME into target/tools. It is built
# without optimization and debug information, which takes a third of the time.
cargo_tool() {
    target/tools/bin/"$1" --version 2>/dev/null | grep -qF " $2" && return
    say "building $1 from crates.io into target/tools (takes a few minutes)"
    cargo install --quiet --locked --debug --config profile.dev.debug=false --config profile.dev.opt-level=0 \
        --root target/tools --version "$2" "$1"
}

# rust_program NAME VERSION: adds a program to PATH unless it is there. It comes from conda-forge if micromamba is
# installed, and else from its crate.
rust_program() {
    PATH=$PATH:$PWD/target/tools/bin
    command -v "$1" >/dev/null && return
    if command -v micromamba >/dev/null; then
        say "installing from conda-forge into target/tools: $1"
        micromamba create --quiet --yes --prefix "$PWD/target/tools/$1" --override-channels --channel conda-forge "$1=$2" >&2 &&
            mkdir -p target/tools/bin && ln -sf "../$1/bin/$1" target/tools/bin && return
    fi
    cargo_tool "$1" "$2"
}

nextest_program() { rust_program cargo-nextest 0.9.132; }
deny_program() { rust_program cargo-deny 0.19.0; }

# Installs Curator, and kazoo with the libraries of its test suite, which uses classes that pyOpenSSL 26.2 has removed.
client_programs() {
    debian_packages zookeeper libcurator-recipes-java default-jdk-headless openssl faketime python3-dev
    python_packages kazoo==2.11.0 pure-sasl==0.6.2 pytest==9.2.0 gevent==26.9.0 eventlet==0.41.4 objgraph==3.7.0 \
        pyopenssl==26.1.0 pyjks==20.0.0
}

# Installs Chromium, and Playwright to drive it.
browser_programs() {
    debian_packages chromium
    python_packages playwright==1.66.1
}

# unpack_package PACKAGE PROGRAM: adds a program of a Debian package to PATH. Installing it would start a service.
unpack_package() {
    PATH=$PATH:$PWD/target/tools/$1/${2%/*}
    has "${2##*/}" && return
    has apt-get || ask_to_install "$1"
    say "unpacking the Debian package $1 into target/tools"
    mkdir -p "target/tools/$1"
    as_root apt-get update --quiet --quiet
    (cd "target/tools/$1" && apt-get download --quiet --quiet "$1" && dpkg-deb --extract ./*.deb . && rm ./*.deb)
}

# The programs of `scripts/lint --rest`.
lint_programs() {
    debian_packages shellcheck libkrb5-dev libclang-dev
    deny_program
    python_packages deno==2.9.10 ruff==0.17.8
    PATH=$PATH:$PWD/target/python/bin
    mdbook_program
}

mdbook_program() { rust_program mdbook 0.5.2; }

# debian_system PACKAGE,… TEMPORARY [SUITE]: sets debian_archive to a tar file of a minimal Debian (bookworm) with these
# packages, which is kept in target/package. Requires root. MIRROR sets the Debian mirror, by default that of apt.
debian_system() {
    local mirror suite=${3:-bookworm}
    debian_archive=target/package/$suite${1:++${1//,/+}}.tar
    [ ! -e "$debian_archive" ] || return 0
    debian_packages debootstrap
    # shellcheck disable=SC2016 # apt expands it
    mirror=${MIRROR:-$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)}
    [ -n "$mirror" ] || fail "no Debian mirror in apt's lists: run 'apt-get update', or set MIRROR"
    say "installing Debian $suite into $debian_archive (takes a few minutes)"
    unshare --mount debootstrap --variant=minbase ${1:+"--include=$1"} "$suite" "$2/new" "$mirror" >"$2/log" ||
        fail "debootstrap failed: $(tail "$2/log")"
    mkdir -p target/package
    tar --create --file "$debian_archive.new" --directory "$2/new" --exclude './var/lib/apt/lists/*' --exclude '*.deb' .
    mv "$debian_archive.new" "$debian_archive"
}
