# shellcheck shell=bash
# Sourced by scripts/test, after install.sh and releases.sh. Says which tests need which programs, and installs them.

# A filterset for the part of the profile `short` that needs FUSE.
# shellcheck disable=SC2034 # scripts/test reads it
short_tests_that_mount='binary(distribution) & test(/^(tour|demo)::/) | binary(inotify) | binary(locks) | binary(system_calls)'

# Prints what `scripts/test --only` accepts.
test_programs() {
    echo unit
    sed -n '/^\[\[test\]\]/{n; s/^name = "\(.*\)"/\1/p}' tests/Cargo.toml | sort
}

# Prints the test programs that the profile `short` names.
short_programs() {
    sed -n '/^\[profile.short\]/,/^$/p' .config/nextest.toml | grep -o 'binary([a-z_]*)' | sed 's/binary(//; s/)//' | sort -u
}

# campaign_tests [CAMPAIGN]: prints a filterset for the tests that tests/campaigns.txt gives to a campaign, or to any.
campaign_tests() {
    sed -n "s/^${1:-[a-z][a-z]*} \(.*\)/(\1)/p" tests/campaigns.txt | paste --serial --delimiters '|' | grep . |
        sed 's/.*/package(znodefs-tests) \& kind(test) \& (&)/' || fail "tests/campaigns.txt has no tests of '${1:-}'"
}

# list_tests ARGUMENT…: prints the tests that `cargo nextest run ARGUMENT…` would run, each after its program.
list_tests() {
    local selection=()
    while [ $# -gt 0 ]; do
        # `list` refuses the options that only concern a run.
        case $1 in
            --no-capture | --nocapture | --*fail* | --*-output=* | --*-level=* | --test-threads=* | --stress-*=* | -j?*) ;;
            --*-output | --*-level | --test-threads | --stress-* | -j) shift ;;
            *) selection+=("$1") ;;
        esac
        shift
    done
    cargo nextest list --color never --message-format oneline "${selection[@]}"
}

# install_needs FILE: installs or builds what the end-to-end tests in a file need, which has lines of PROGRAM::TEST.
install_needs() {
    local tests=$1 packages=()
    any() { grep -Eq "$1" "$tests"; }
    need() { if any "$1"; then packages+=("${@:2}"); fi; }

    if [ -z "$(why_no_mount)" ] && grep -Evq '^(simulation|tidy)::' "$tests"; then packages+=(fuse3 inotify-tools attr python3); fi
    need '^tidy::|::git_' git
    need '^system_calls::local::metadata::' git make rsync
    need 'zookeeper($|:|_[a-z])|to_znoded_and_back|unsupported_ttls|^locks::cut::' zookeeper default-jre-headless
    need '^system_calls::programs::' vim nano tmux git
    need '^inotify::open_files::redirections::' busybox zsh ksh fish
    need '^locks::mkdir_race::' rust-coreutils
    need '^data_commands::completion::' zsh fish
    need '^(crash::sync_before_(exit|reply)|host_faults::readiness|mirror::disks|mounting::(system_errors|take_over)|production::operators::messages|tools::no_exchange)::' strace
    need '^(coordination::lock|mounting::units)::' procps
    need '^mounting::(fstab|units)::' systemd
    need '^(chaos|ensemble::(public_addresses|faults::(full_links|known_failures|reachability|steadiness))|mounting::embedded|production::(operators::warnings|setup))::' iproute2
    need '^(chaos|ensemble::faults::frozen_disk|mirror::disks|mounting::(seal|units))::' e2fsprogs
    need '^(host_faults::machine|production::(past::(clock|groups|random)|setup)|upgrade::stored)::' faketime
    need '^upgrade::stored::' iproute2 xz-utils
    need '^(distribution::container|ensemble::(roles|tls)|production::(services|setup))::' openssl
    need '^production::(commands|examples::services|fleet|rules|setup::overlaps)::' curl
    need '^distribution::manual::' groff-base
    need '^distribution::quickstart::' busybox
    need '^production::access::|::rsync_' rsync
    need 'posix_shell_script' shellcheck
    need '::a_mapped_file_' default-jdk-headless
    need 'sqlite|::a_database_' sqlite3
    need '::rsnapshot_and_dehydrated_' rsnapshot dehydrated
    need 'logrotate' logrotate
    need '::watchers_that_read_' nodejs
    need '::vim_' vim
    need '::a_renewal_keeps_the_acl_' acl
    need '::make_' make
    need '::pip_' python3-venv
    need '::npm_' npm
    need '::stress_ng::' stress-ng
    debian_packages "${packages[@]}"

    if any '^(third_party_clients|coordination::locks)::'; then client_programs; fi
    if any 'kazoo|^(web::browser|coordination::library::locks|ensemble::(faults::read_only|membership::reconfig)|production::setup::running)::'; then
        python_packages kazoo==2.11.0
    fi
    if any '^(inotify::programs|locks::libraries)::'; then python_packages watchdog==7.1.1 filelock==4.7.0 portalocker==4.5.0; fi
    if any '^web::browser::'; then browser_programs; fi
    if any '::nginx_'; then unpack_package nginx usr/sbin/nginx; fi
    if any '::pjdfstest::'; then cargo_tool pjdfstest 0.2.2; fi
    if any '::fsx::'; then cargo_tool fsx 0.3.2; fi
    if any '^chaos::clients_detect'; then build_for_tests --example znoded_with_mutation; fi
    if any '^(coordination::library|production::examples)::'; then build_for_tests --example={barrier,lock,queue,service,watch}; fi
    if any 'last_release|upgrade_(and|keeps)|in_an_upgrade|a_rollback|warm_again'; then find_last_release dev; fi
}
