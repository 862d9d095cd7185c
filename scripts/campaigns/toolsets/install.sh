# shellcheck shell=bash
# Sourced by scripts/campaigns/tools. A toolset is a directory of links, which is laid over /usr/bin.

toolsets=$PWD/target/tools/sets

# link_commands PROGRAM NAME…: makes a program that chooses by its name part of the toolset in $place.
link_commands() {
    local name
    for name in "${@:2}"; do ln -s "$1" "$place/bin/$name"; done
}

gnu_of_conda() {
    has micromamba || fail "micromamba not found: it installs GNU $1"
    micromamba create --quiet --yes --prefix "$place/files" --override-channels --channel conda-forge "$1" >&2
    ln -s "$place"/files/bin/* "$place/bin"
}

# of_debian SUITE PACKAGE PROGRAM
of_debian() {
    unpack_suite "$place/files" "$1" "$(dpkg --print-architecture)" "$2"
    program=$place/files/usr/bin/$3
    use_own_libraries "$place/files" "$program"
}

# Replaces only what the packages of these names have installed, so that `mount` and `ps` stay.
replace_packages() {
    local names
    mapfile -t names < <(dpkg --listfiles "$@" | sed -n 's|.*/bin/||p' | grep -Fxf <("$program" --list))
    link_commands "$program" "${program##*/}" "${names[@]}"
}

# install_toolset NAME
install_toolset() {
    local place=$toolsets/$1 program
    [ ! -e "$place/complete" ] || return 0
    rm -rf "$place"
    mkdir -p "$place/bin"
    case $1 in
        gnu) ;;
        gnu-9.4) gnu_of_conda coreutils=9.4 ;;
        gnu-newest) gnu_of_conda coreutils ;;
        uutils-0.0.30) of_debian trixie rust-coreutils coreutils; replace_packages coreutils ;;
        uutils-newest) of_debian sid rust-coreutils coreutils; replace_packages coreutils ;;
        uutils-0.8)
            say "building the commands of uutils 0.8 that work on files (takes a few minutes)"
            cargo install --quiet --locked --debug --config profile.dev.debug=false --root "$place/files" --version 0.8.0 coreutils \
                --no-default-features --features 'cat chmod cp dd ln mkdir mktemp mv rm rmdir stat sync tee touch'
            program=$place/files/bin/coreutils
            replace_packages coreutils
            ;;
        busybox) of_debian trixie busybox busybox; replace_packages coreutils diffutils findutils grep sed tar ;;
        *) fail "unknown toolset '$1'" ;;
    esac
    touch "$place/complete"
}
