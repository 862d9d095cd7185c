//! The one definition of each mount option: its names, its line in `--help`, and what it sets.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Access, Accounts, Options, split_option};

/// The longest timeout, one day. Longer ones are probably milliseconds given as seconds.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The least value of `cache_names`. With less, a long path alone would exceed it.
const NAMES_MIN: usize = 100;
/// The longest time for `stale` and `cache_time`, one year.
const LONG_TIME_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// An option as the user has given it.
pub(super) struct Given<'a> {
    pub name: &'a str,
    pub value: &'a str,
    pub accounts: &'a dyn Accounts,
}

/// The error says what is wrong with the value.
type Result<T, E = &'static str> = std::result::Result<T, E>;
type Set = fn(&mut Options, Given<'_>) -> Result<()>;

struct Row {
    /// The option's names, separated by spaces. A name that takes a value has an example:
    /// `uid=1000`.
    names: &'static str,
    help: (&'static str, &'static str),
    set: Set,
}

const TABLE: &[Row] = &[
    Row {
        names: "ro rw",
        help: ("ro, rw", "reject or allow changes (rw)"),
        set: |to, given| put(&mut to.mount.read_only, given.name == "ro"),
    },
    Row {
        names: "allow_other",
        help: ("allow_other", "allow all users; permission bits decide what they may do"),
        set: |to, _| put(&mut to.access, Access::Everyone),
    },
    Row {
        names: "allow_root",
        help: ("allow_root", "allow root as well as yourself"),
        set: |to, _| put(&mut to.access, Access::OwnerAndRoot),
    },
    Row {
        names: "allow_user=1000",
        help: ("allow_user=USER", "allow only this user, root and yourself; implies uid=USER"),
        set: |to, given| {
            set_owner(to, Given { name: "uid", ..given })?;
            to.mount.allow_user = to.mount.uid;
            put(&mut to.access, Access::OwnerAndRoot)
        },
    },
    Row {
        names: "chroot=/app",
        help: ("chroot=PATH", "mount this subtree; overrides a chroot in SOURCE or client.conf"),
        set: |to, given| {
            let is_valid = znodefs_wire::path::validate(given.value).is_ok();
            put(&mut to.chroot, Some(is_valid.then(|| given.value.into()).ok_or("not a path")?))
        },
    },
    Row {
        names: "uid=1000 gid=1000",
        help: ("uid=USER, gid=GROUP", "default owner of files (yourself)"),
        set: set_owner,
    },
    Row {
        names: "umask=022",
        help: ("umask=MASK", "permission bits to hide, in octal; 0 hides none (your umask)"),
        set: |to, given| put(&mut to.mount.umask, Some(octal_mask(given.value)?)),
    },
    Row {
        names: "credentials=/etc/znodefs/credentials",
        help: (
            "credentials=FILE",
            "authenticate with the digest:user:password lines in FILE (mode 600)",
        ),
        set: set_identity_file,
    },
    Row {
        names: "tls_ca=/etc/znodefs/ca.pem",
        help: ("tls_ca=FILE", "connect with TLS; PEM file with the servers' authority"),
        set: set_identity_file,
    },
    Row {
        names: "tls_cert=/etc/znodefs/client.pem",
        help: (
            "tls_cert=FILE",
            "authenticate with the certificate and the private key in this PEM file",
        ),
        set: set_identity_file,
    },
    Row {
        names: "tls_key=/etc/znodefs/client.key",
        help: ("tls_key=FILE", "the private key, if it is in another file"),
        set: set_identity_file,
    },
    Row {
        names: "tls_password_file=/etc/znodefs/password",
        help: (
            "tls_password_file=FILE",
            "decrypt the private key with the password in the first line of FILE",
        ),
        set: set_identity_file,
    },
    Row {
        names: "timeout=30 session_timeout=30",
        help: (
            "timeout=SECS",
            "session timeout: how long ephemerals outlive a lost connection (10)",
        ),
        set: |to, given| put(&mut to.session_timeout, Some(seconds(given.value)?)),
    },
    Row {
        names: "connect_timeout=30",
        help: ("connect_timeout=SECS", "how long to wait for the first server to answer (10)"),
        set: |to, given| put(&mut to.connect_timeout, Some(seconds(given.value)?)),
    },
    Row {
        names: "early noearly",
        help: (
            "early, noearly",
            "mount even if no server answers; calls wait until one does (noearly)",
        ),
        set: |to, given| put(&mut to.early, given.name == "early"),
    },
    Row {
        names: "hard soft",
        help: (
            "hard, soft",
            "in an outage, calls wait for a server, or fail after the timeout (hard)",
        ),
        set: |to, given| put(&mut to.mount.hard, given.name == "hard"),
    },
    Row {
        names: "metrics=127.0.0.1:7001",
        help: (
            "metrics=ADDR:PORT",
            "serve /metrics for Prometheus, to everyone who reaches that port",
        ),
        set: |to, given| put(&mut to.metrics, Some(listen_address(given.value)?)),
    },
    Row {
        names: "noreport",
        help: ("noreport", "do not appear in 'znode ensemble mounts'"),
        set: |to, _| put(&mut to.no_report, true),
    },
    Row {
        names: "nonempty",
        help: ("nonempty", "mount over a directory that is not empty"),
        set: |to, _| put(&mut to.allow_nonempty, true),
    },
    Row {
        names: "seal noseal",
        help: (
            "seal, noseal",
            "as root, make the covered directory immutable (seal with mount(8))",
        ),
        set: |to, given| put(&mut to.seal, given.name == "seal"),
    },
    Row {
        names: "sync async",
        help: ("sync", "commit every write immediately instead of at close"),
        set: |to, given| put(&mut to.mount.sync, given.name == "sync"),
    },
    Row {
        names: "nostream",
        help: ("nostream", "commit appends and locked files at close, not within a second"),
        set: |to, _| put(&mut to.mount.no_stream, true),
    },
    Row {
        names: "close_after_rename",
        help: (
            "close_after_rename",
            "report a file that another host renames as written and closed too",
        ),
        set: |to, _| put(&mut to.mount.close_after_rename, true),
    },
    Row {
        names: "nofence",
        help: ("nofence", "let processes that have lost a lock change the tree"),
        set: |to, _| put(&mut to.mount.fence, false),
    },
    Row {
        names: "noflags",
        help: ("noflags", "open flags such as O_ASYNC create no special znodes"),
        set: |to, _| put(&mut to.mount.no_flags, true),
    },
    Row {
        names: "nometadata",
        help: ("nometadata", "add no modes, owners, times or extended attributes to ACLs"),
        set: |to, _| put(&mut to.mount.metadata, false),
    },
    Row {
        names: "strict_chmod",
        help: ("strict_chmod", "reject chown, and any chmod that the servers would not enforce"),
        set: |to, _| put(&mut to.mount.strict_chmod, true),
    },
    Row {
        names: "empty=dir",
        help: ("empty=dir", "show znodes that other clients create with zero bytes as directories"),
        set: |to, given| put(&mut to.mount.empty_is_directory, is_directory(given.value)?),
    },
    Row {
        names: "fresh",
        help: ("fresh", "each open, stat and listing sees every change acknowledged before it"),
        set: |to, _| put(&mut to.mount.fresh, true),
    },
    Row {
        names: "stale=1h",
        help: (
            "stale=TIME",
            "without a quorum, answer reads from the last known state for this long",
        ),
        set: |to, given| put(&mut to.mount.stale, Some(long_time(given.value)?)),
    },
    Row {
        names: "nocache",
        help: ("nocache", "disable caching: every access asks the servers"),
        set: |to, _| put(&mut to.mount.cache, false),
    },
    Row {
        names: "jute_maxbuffer=4M",
        help: (
            "jute_maxbuffer=BYTES",
            "maximum request length, as in the servers' jute.maxbuffer (1M)",
        ),
        set: |to, given| put(&mut to.request_length_max, Some(request_length(given.value)?)),
    },
    Row {
        names: "cache_size=64M",
        help: ("cache_size=BYTES", "memory for file contents, such as 512K or 1G (64M)"),
        set: |to, given| put(&mut to.mount.cached_bytes_max, bytes(given.value)?),
    },
    Row {
        names: "cache_names=100000",
        help: (
            "cache_names=NUMBER",
            "names to cache, besides those that are open or watched (131072)",
        ),
        set: |to, given| put(&mut to.mount.budget.names, number_of_names(given.value)?),
    },
    Row {
        names: "cache_time=10m",
        help: (
            "cache_time=TIME",
            "evict cache entries that are unused for one to two times this long (4m)",
        ),
        set: |to, given| put(&mut to.mount.budget.time, long_time(given.value)?),
    },
    Row {
        names: "noexec",
        help: ("noexec", "do not run programs from the mount"),
        set: |to, _| put(&mut to.no_exec, true),
    },
    Row {
        names: "context=system_u:object_r:etc_t:s0 fscontext=system_u:object_r:fusefs_t:s0 \
                defcontext=system_u:object_r:etc_t:s0 rootcontext=system_u:object_r:etc_t:s0",
        help: (
            "context=LABEL",
            "SELinux label of all files; also fscontext, defcontext, rootcontext",
        ),
        set: set_context,
    },
    Row {
        names: "fsname=tree",
        help: ("fsname=NAME", "source shown in /proc/mounts (the server list)"),
        set: |to, given| put(&mut to.fsname, Some(source_name(given.value)?)),
    },
    Row {
        names: "subtype=znodefs",
        help: ("subtype=NAME", "type shown there: fuse.NAME (znodefs)"),
        set: |to, given| put(&mut to.subtype, Some(subtype(given.value)?)),
    },
    Row {
        names: "log=/var/log/znode-mount.log debug",
        help: ("log=FILE, debug", "same as --log-file and -vv"),
        set: set_logging,
    },
    // These two options are always on: the kernel checks permissions if other users have access,
    // and the guard protects the mountpoint after a crash.
    Row { names: "default_permissions auto_unmount", help: ("", ""), set: |_, _| Ok(()) },
];

/// Returns the name of each option, with an example if it takes a value.
pub(super) fn known() -> impl Iterator<Item = (&'static str, Option<&'static str>, Set)> {
    TABLE.iter().flat_map(|row| {
        row.names.split(' ').map(split_option).map(|(name, example)| (name, example, row.set))
    })
}

/// Returns the lines for `--help`.
pub(in crate::process::cli) fn help() -> String {
    let lines = TABLE.iter().map(|row| row.help).filter(|(shown, _)| !shown.is_empty());
    lines.map(|(shown, text)| format!("  {shown:<25}{text}\n")).collect()
}

fn put<T>(field: &mut T, value: T) -> Result<()> {
    *field = value;
    Ok(())
}

fn set_owner(to: &mut Options, Given { name, value, accounts }: Given<'_>) -> Result<()> {
    match name {
        "uid" => {
            to.mount.uid = Some(account(value, |name| accounts.uid(name)).ok_or("no such user")?)
        }
        _ => to.mount.gid = Some(account(value, |name| accounts.gid(name)).ok_or("no such group")?),
    }
    Ok(())
}

fn set_identity_file(to: &mut Options, given: Given<'_>) -> Result<()> {
    put(to.identity.named(given.name).ok_or("not a file of an identity")?, Some(given.value.into()))
}

fn set_context(to: &mut Options, Given { name, value, .. }: Given<'_>) -> Result<()> {
    let label = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
    if label.is_empty() || !label.chars().all(|c| c.is_ascii_alphanumeric() || "_-.:,".contains(c))
    {
        return Err("expected an SELinux label, in double quotes if it has a comma");
    }
    to.contexts.insert(name.into(), label.into());
    Ok(())
}

fn set_logging(to: &mut Options, given: Given<'_>) -> Result<()> {
    match given.name {
        "debug" => put(&mut to.debug, true),
        _ => put(&mut to.log_file, Some(given.value.into())),
    }
}

fn is_directory(value: &str) -> Result<bool> {
    matches!(value, "dir" | "file").then_some(value == "dir").ok_or("expected dir or file")
}

fn listen_address(value: &str) -> Result<SocketAddr> {
    let address = value.parse().ok().filter(|address: &SocketAddr| address.port() != 0);
    address.ok_or("expected an IP address and a port, such as 127.0.0.1:7001 or 0.0.0.0:7001")
}

fn source_name(value: &str) -> Result<String> {
    let is_valid = !value.contains(char::is_control);
    is_valid.then(|| value.into()).ok_or("control characters are not allowed")
}

fn subtype(value: &str) -> Result<String> {
    let is_valid = value.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
    is_valid.then(|| value.into()).ok_or("only letters, digits, _ and - are allowed")
}

fn number_of_names(value: &str) -> Result<usize> {
    value
        .parse()
        .ok()
        .filter(|count| *count >= NAMES_MIN)
        .ok_or("expected a number of at least 100")
}

fn request_length(value: &str) -> Result<usize> {
    let length = Some(bytes(value)?).filter(|length| (1024..=0x7fff_ffff).contains(length));
    length.ok_or("expected 1K to 2047M, as in the servers' zoo.cfg")
}

fn long_time(value: &str) -> Result<Duration> {
    znodefs_file_view::duration::parse(value, LONG_TIME_MAX)
        .ok_or("expected a time from 1ms to 365d, such as 10m or 1d")
}

/// Accepts a number or a name. u32::MAX means "no change" to the kernel, so it is not a valid ID.
fn account(value: &str, by_name: impl FnOnce(&str) -> Option<u32>) -> Option<u32> {
    value.parse().ok().or_else(|| by_name(value)).filter(|id| *id != u32::MAX)
}

fn octal_mask(value: &str) -> Result<u16> {
    let mask = u16::from_str_radix(value, 8).ok().filter(|mask| *mask <= 0o777);
    mask.ok_or("expected an octal permission mask from 000 to 777, such as 022")
}

fn seconds(value: &str) -> Result<Duration> {
    znodefs_file_view::duration::parse(value, TIMEOUT_MAX)
        .ok_or("expected a time from 1ms to 24h, such as 30 (seconds), 500ms or 2m")
}

/// Parses a number of bytes, or a number with `K`, `M` or `G`.
fn bytes(value: &str) -> Result<usize> {
    let digits = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match value[digits.len()..].to_ascii_uppercase().as_str() {
        "" => Some(1),
        "K" => Some(1 << 10),
        "M" => Some(1 << 20),
        "G" => Some(1 << 30),
        _ => None,
    };
    let size = digits.parse::<usize>().ok().zip(unit).and_then(|(n, unit)| n.checked_mul(unit));
    size.ok_or("expected a number of bytes, such as 64M, 512K or 0")
}
