# shellcheck shell=bash
# Sourced after install.sh. Builds the last release from the git history, into target/releases.

# The commit of 0.13.0.
last_release=18a2e1a4

# has_commit COMMIT
has_commit() { git cat-file -e "$1^{commit}" 2>/dev/null; }

# extract_release COMMIT DIRECTORY: writes the sources of a release into an empty directory.
extract_release() {
    has_commit "$1" || fail "commit $1 not found: fetch the whole history"
    mkdir -p "$2"
    git archive "$1" | tar --extract --directory "$2"
}

# build_release COMMIT PROFILE PROGRAM…: sets release_programs to a directory with these programs, and builds them once.
build_release() {
    local directory=$PWD/target/releases/$1 shared program crate options=()
    release_programs=$directory/${2/#dev/debug}
    for program in "${@:3}"; do
        [ -x "$release_programs/$program" ] || options+=(--bin "$program")
    done
    [ ${#options[@]} -gt 0 ] || return 0
    say "building $1 into target/releases (takes a few minutes)"
    extract_release "$1" "$directory/sources"
    if [ "$2" = dev ]; then
        sed -n '/^\[profile\.dev/,/^$/p' Cargo.toml >"$directory/profile.toml"
        # --config overrides the environment, and with another level no dependency could be shared.
        options+=(--config "$directory/profile.toml" --config "profile.dev.opt-level=${CARGO_PROFILE_DEV_OPT_LEVEL:-0}")
        # Few tests use these programs, so optimizing them takes longer than it saves.
        for crate in znodefs{,-client,-server,-mount}; do options+=(--config "profile.dev.package.$crate.opt-level=0"); done
    else
        options+=(--exclude znodefs-tests --exclude znodefs-fuzz)
    fi
    # The dependencies are those that this version has compiled. Cargo keeps the workspace's own crates apart by the
    # path of their wrapper.
    shared=$(realpath "$(target_directory)")
    ln -sf /usr/bin/env "$directory/env"
    env --chdir "$directory/sources" CARGO_BUILD_BUILD_DIR="$shared" RUSTC_WORKSPACE_WRAPPER="$directory/env" \
        cargo build --quiet --locked --workspace --profile "$2" --target-dir "$directory" "${options[@]}"
    rm -r "$directory/sources"
}

# find_last_release PROFILE: exports ZNODEFS_TEST_LAST_RELEASE, the directory with its programs, unless the history lacks it.
find_last_release() {
    if [ -z "${ZNODEFS_TEST_LAST_RELEASE:-}" ] && has_commit "$last_release"; then
        build_release "$last_release" "$1" znode znoded znode-mount
        export ZNODEFS_TEST_LAST_RELEASE=$release_programs
    fi
}
