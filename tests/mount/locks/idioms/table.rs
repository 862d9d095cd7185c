//! The ways in which scripts lock. Each tries once to take `$LOCK`, and then runs `$JOB`. `$STATE` is a
//! local directory.

pub struct Idiom {
    pub name: &'static str,
    pub script: &'static str,
    /// Whether the next run gets the lock after `kill -9`, on a local disk and in a lock area.
    pub recovers: [bool; 2],
    /// Whether it has one holder in an ordinary directory too.
    pub excludes_anywhere: bool,
}

/// For these, other hosts' locks always look stale: their PIDs do not exist, and their times are old.
pub const SCRIPTS: &[Idiom] = &[
    Idiom {
        name: "mkdir-trap",
        script: r#"mkdir "$LOCK" || exit; trap 'rmdir "$LOCK"' EXIT; $JOB"#,
        recovers: [false, false],
        excludes_anywhere: true,
    },
    Idiom {
        name: "mkdir-pid",
        script: r#"mkdir "$LOCK" || {
                kill -0 "$(cat "$LOCK/pid")" && exit
                rm -rf "$LOCK"; mkdir "$LOCK" || exit
            }
            echo $$ > "$LOCK/pid"; $JOB; rm -rf "$LOCK""#,
        recovers: [true, true],
        excludes_anywhere: false,
    },
    Idiom {
        name: "mkdir-age",
        script: r#"find "$LOCK" -maxdepth 0 -mmin +30 -exec rmdir {} +
            mkdir "$LOCK" || exit; touch -d '1 hour ago' "$LOCK"; $JOB; rmdir "$LOCK""#,
        recovers: [true, true],
        excludes_anywhere: false,
    },
    Idiom {
        name: "mkdir-mv",
        script: r#"kill -0 "$(cut -d= -f2 "$LOCK/info")" ||
                { mv "$LOCK" "$LOCK.stale" && rm -r "$LOCK.stale"; }
            mkdir "$LOCK" || exit; echo "pid=$$" > "$LOCK/info"; $JOB; rm -r "$LOCK""#,
        recovers: [true, true],
        excludes_anywhere: false,
    },
    Idiom {
        name: "mktemp-mv",
        script: r#"new=$(mktemp -d "$LOCK.XXXXXX") || exit; echo $$ > "$new/pid"
            mv -T "$new" "$LOCK" || { rm -r "$new"; exit; }; $JOB; rm -r "$LOCK""#,
        recovers: [false, true],
        excludes_anywhere: true,
    },
    Idiom {
        name: "noclobber",
        script: r#"(set -C; echo $$ > "$LOCK") || exit; $JOB; rm "$LOCK""#,
        recovers: [false, true],
        excludes_anywhere: true,
    },
    Idiom {
        name: "noclobber-pid",
        script: r#"kill -0 $(cat "$LOCK") || rm -f "$LOCK"
            (set -C; printf '%10d\n' $$ > "$LOCK") || exit; $JOB; rm "$LOCK""#,
        recovers: [true, true],
        excludes_anywhere: false,
    },
    Idiom {
        name: "link",
        script: r#"kill -0 "$(readlink "$LOCK")" || rm -f "$LOCK"
            ln -s $$ "$LOCK" || exit; $JOB; rm "$LOCK""#,
        recovers: [true, true],
        excludes_anywhere: false,
    },
    Idiom {
        name: "flock-command",
        script: r#"flock -n "$LOCK" $JOB"#,
        recovers: [true, true],
        excludes_anywhere: true,
    },
    Idiom {
        name: "flock-descriptor",
        script: r#"exec 9>> "$LOCK"; flock -w 0.5 9 && $JOB"#,
        recovers: [true, true],
        excludes_anywhere: true,
    },
    Idiom {
        name: "flock-subshell",
        script: r#"(flock -n 9 && echo $$ >&9 && $JOB) 9> "$LOCK""#,
        recovers: [true, true],
        excludes_anywhere: true,
    },
    Idiom {
        name: "folder-pid",
        script: r#"mkdir -p "$LOCK" && (set -C; echo $$ > "$LOCK/job.pid") || exit
            $JOB; rm "$LOCK/job.pid""#,
        recovers: [false, true],
        excludes_anywhere: true,
    },
    Idiom {
        name: "folder-flock",
        script: r#"mkdir -p "$LOCK" && flock -n "$LOCK/job" $JOB"#,
        recovers: [true, true],
        excludes_anywhere: true,
    },
    Idiom {
        name: "noclobber-flock",
        script: r#"(set -C; true > "$LOCK"); (flock -n 9 && $JOB) 9>> "$LOCK""#,
        recovers: [true, true],
        excludes_anywhere: true,
    },
];

/// Debian's programs, which run the job as a hook.
pub const PROGRAMS: &[Idiom] = &[
    Idiom {
        name: "rsnapshot",
        script: r#"own=$(mktemp -d -p "$STATE") && mkdir "$own/source" || exit
            printf '%b\n' 'config_version\t1.2' "snapshot_root\t$own/snapshots/" 'retain\tdaily\t2' \
                'cmd_rsync\t/usr/bin/rsync' "cmd_preexec\t$JOB" "lockfile\t$LOCK" \
                "backup\t$own/source/\tlocal/" > "$own/config"
            rsnapshot -c "$own/config" daily"#,
        recovers: [true, true],
        excludes_anywhere: false,
    },
    // Its authority is an empty file, so it reports a failed request to the hook and ends.
    Idiom {
        name: "dehydrated",
        script: r#"own=$(mktemp -d -p "$STATE") && : > "$own/authority" || exit
            printf 'BASEDIR=%s\nLOCKFILE=%s\n' "$own" "$LOCK" > "$own/config"
            TMPDIR=$own dehydrated --config "$own/config" --ca "file://$own/authority" \
                --hook "$JOB" --register"#,
        recovers: [false, false],
        excludes_anywhere: true,
    },
];
