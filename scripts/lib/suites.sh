# shellcheck shell=bash
# Sourced after install.sh. Unpacks packages of other releases of Debian, without installing them.

# suite_apt SUITE ARCHITECTURE ARGUMENT…: runs apt-get for an empty system of that release. MIRROR sets the Debian mirror, by
# default that of apt.
suite_apt() {
    local state=$PWD/target/tools/apt/$1-$2 mirror
    local apt=(apt-get --quiet --quiet -o Dir::Etc::SourceList="$state/sources.list" -o Dir::Etc::SourceParts=-
        -o Dir::State="$state" -o Dir::State::status=/dev/null -o Dir::Cache="$state" -o Debug::NoLocking=1
        -o APT::Architecture="$2" -o APT::Architectures="$2" -o APT::Sandbox::User=root)
    # shellcheck disable=SC2016 # apt expands it
    mirror=${MIRROR:-$(apt-get indextargets --no-release-info --format '$(REPO_URI)' | sed -n '\|/debian/$|p' | sed -n 1p)}
    [ -n "$mirror" ] || fail "no Debian mirror in apt's sources: set MIRROR"
    debian_packages debian-archive-keyring
    mkdir -p "$state/lists/partial"
    echo "deb [target=Packages signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $1 main" >"$state/sources.list"
    "${apt[@]}" update >&2
    "${apt[@]}" "${@:3}"
}

# unpack_suite DIRECTORY SUITE ARCHITECTURE PACKAGE…: unpacks packages and all that they depend on.
unpack_suite() {
    local root=$1 package
    say "unpacking from Debian $2: ${*:4}"
    mkdir -p "$root/packages/partial"
    suite_apt "$2" "$3" -o Dir::Cache::Archives="$root/packages" --download-only --no-install-recommends install "${@:4}"
    for package in "$root"/packages/*.deb; do
        dpkg-deb --fsys-tarfile "$package" |
            tar --extract --directory "$root" --keep-directory-symlink --exclude './usr/share/doc' --exclude './usr/share/locale'
    done
    rm -r "$root/packages"
}

# use_own_libraries DIRECTORY PROGRAM…: lets unpacked programs run outside a chroot.
use_own_libraries() {
    local libraries program loader
    libraries=$1/usr/lib/$(uname -m)-linux-gnu
    debian_packages patchelf
    for program in "${@:2}"; do
        loader=$(patchelf --print-interpreter "$program")
        patchelf --set-interpreter "$libraries/${loader##*/}" "$program"
        patchelf --force-rpath --set-rpath "$libraries" "$program"
    done
}
