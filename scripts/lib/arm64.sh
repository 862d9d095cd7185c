# shellcheck shell=bash
# Sourced after install.sh and suites.sh. Cross-compiles for arm64 on Debian 12 for x86-64.

arm64_target=aarch64-unknown-linux-gnu
arm64_sysroot=$PWD/target/tools/arm64/sysroot

# Unpacks the libraries that the programs need, with OpenSSL's list of symbols for dpkg-shlibdeps.
need_arm64_sysroot() {
    local new=$arm64_sysroot.new package
    [ ! -d "$arm64_sysroot" ] || return 0
    say "unpacking from Debian bookworm: glibc and OpenSSL for arm64"
    mkdir -p "$new"/{DEBIAN,packages/partial}
    suite_apt bookworm arm64 -o Dir::Cache::Archives="$new/packages" --download-only --no-install-recommends install libssl-dev >&2
    for package in "$new"/packages/*.deb; do dpkg-deb --extract "$package" "$new"; done
    dpkg-deb --info "$new"/packages/libssl3_* symbols >"$new/DEBIAN/symbols"
    mv "$new" "$arm64_sysroot"
}

# Prepares for_arm64. If the installed Rust lacks the target, the library and its compiler come from Debian unstable.
need_arm64_toolchain() {
    local rust=$PWD/target/tools/arm64/rust
    need_rust gcc-aarch64-linux-gnu libc6-dev-arm64-cross
    need_arm64_sysroot
    arm64_rustc=${RUSTC:-rustc}
    [ ! -d "$("$arm64_rustc" --print target-libdir --target $arm64_target)" ] || return 0
    arm64_rustc=$rust/rustc
    [ ! -x "$arm64_rustc" ] || return 0
    unpack_suite "$rust" sid arm64 libstd-rust-dev >&2
    unpack_suite "$rust" sid amd64 rustc >&2
    printf '#!/bin/sh\nexec %q/ld-linux-x86-64.so.2 --library-path %q %q/bin/rustc --sysroot %q "$@"\n' \
        "$rust/usr/lib/x86_64-linux-gnu"{,} "$rust/usr"{,} >"$arm64_rustc"
    chmod +x "$arm64_rustc"
}

# for_arm64 CMD…: runs a command in which Cargo builds for arm64.
for_arm64() {
    RUSTC=$arm64_rustc CARGO_BUILD_TARGET=$arm64_target CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc \
        OPENSSL_LIB_DIR=$arm64_sysroot/usr/lib/aarch64-linux-gnu OPENSSL_INCLUDE_DIR=$arm64_sysroot/usr/include \
        TARGET_CFLAGS=-I$arm64_sysroot/usr/include/aarch64-linux-gnu "$@"
}
