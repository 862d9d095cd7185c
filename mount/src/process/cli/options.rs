//! Parses mount options (`-o`). Does no I/O: account names are resolved through [`Accounts`], and
//! files and the mountpoint are checked by `process`.

mod table;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use znodefs_common::connection::IdentityFiles;
use znodefs_wire::escape::without_password;

use crate::options::MountOptions;
pub(super) use table::help;
use table::{Given, known};

/// The default of `timeout` and `connect_timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The users who may access the mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Access {
    /// Only the mounting user (the kernel's default for FUSE).
    #[default]
    Owner,
    /// The mounting user and root (`allow_root`).
    OwnerAndRoot,
    /// All users, subject to permission bits (`allow_other`).
    Everyone,
}

/// The options that have an effect. [`table`] describes them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Options {
    /// The options of the file system, except those that depend on `access`, credentials and the
    /// process.
    pub mount: MountOptions,
    pub access: Access,
    /// Replaces the chroot of the servers.
    pub chroot: Option<String>,
    pub fsname: Option<String>,
    subtype: Option<String>,
    pub allow_nonempty: bool,
    pub seal: bool,
    pub early: bool,
    pub no_report: bool,
    pub metrics: Option<SocketAddr>,
    pub no_exec: bool,
    /// The SELinux labels by the names of their options, without quotes.
    pub contexts: BTreeMap<String, String>,
    session_timeout: Option<Duration>,
    connect_timeout: Option<Duration>,
    pub identity: IdentityFiles,
    pub log_file: Option<PathBuf>,
    /// The maximum request length in bytes (`jute_maxbuffer=`).
    pub request_length_max: Option<usize>,
    pub debug: bool,
}

/// Resolves account names.
pub(crate) trait Accounts {
    fn uid(&self, name: &str) -> Option<u32>;
    fn gid(&self, name: &str) -> Option<u32>;
}

/// Uses the system's user and group database.
pub(crate) struct SystemAccounts;

impl Accounts for SystemAccounts {
    fn uid(&self, name: &str) -> Option<u32> {
        let user = nix::unistd::User::from_name(name).ok()??;
        Some(user.uid.as_raw())
    }

    fn gid(&self, name: &str) -> Option<u32> {
        let group = nix::unistd::Group::from_name(name).ok()??;
        Some(group.gid.as_raw())
    }
}

/// A rejected option. The messages name the option and the fix.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub(crate) enum OptionError {
    /// An unknown option as the user wrote it, with similar known names to suggest.
    #[error("unknown mount option {:?}{}", without_password(.name), suggestion(.nearest))]
    Unknown { name: String, nearest: Vec<&'static str> },
    #[error("mount option {name} requires a value, such as {name}={example}")]
    ValueMissing { name: &'static str, example: &'static str },
    #[error("mount option {name} takes no value, found {value:?}")]
    ValueUnexpected { name: &'static str, value: String },
    #[error("mount option {name}={value}: {reason}")]
    BadValue { name: &'static str, value: String, reason: &'static str },
    /// An option of mount(8) that this program cannot support.
    #[error("mount option {name} is not supported: {reason}")]
    Refused { name: &'static str, reason: &'static str },
}

fn suggestion(nearest: &[&str]) -> String {
    match nearest {
        [] => String::from(" (znode-mount --help lists the options)"),
        [only] => format!(": did you mean {only}?"),
        [first, rest @ ..] => format!(": did you mean {first} or {}?", rest.join(" or ")),
    }
}

/// Options of mount(8), fstab, systemd and libfuse that have no effect: they concern other
/// programs, describe what the mount does anyway (`nosuid`, `nodev`, `direct_io`), or tune caches
/// that it does not have.
const IGNORED: &str = "\
    _netdev atime attr_timeout auto auto_cache big_writes blksize comment defaults dev diratime \
    direct_io dirsync entry_timeout exec group hard_remove intr iversion kernel_cache large_read \
    lazytime loud max_background max_read max_readahead max_write negative_timeout noatime \
    noauto nodev nodiratime nofail noiversion nolazytime nomand norelatime nostrictatime nosuid \
    nouser owner readdir_ino relatime silent strictatime suid use_ino user users";

/// Splits at commas, except for `\,` and those in the quotes of `context="…"` and its siblings.
fn split_list(list: &str) -> Vec<String> {
    let is_in_quotes = |item: &str| match split_option(item) {
        (name, Some(value)) => name.ends_with("context") && value.matches('"').count() == 1,
        _ => false,
    };
    let mut items: Vec<String> = Vec::new();
    for part in list.split(',') {
        match items.last_mut() {
            Some(last) if last.ends_with('\\') || is_in_quotes(last) => {
                *last = format!("{},{part}", last.strip_suffix('\\').unwrap_or(last));
            }
            _ => items.push(part.into()),
        }
    }
    items.retain(|item| !item.is_empty());
    items
}

fn split_option(item: &str) -> (&str, Option<&str>) {
    item.split_once('=').map_or((item, None), |(name, value)| (name, Some(value)))
}

impl Options {
    pub(crate) fn subtype(&self) -> &str {
        self.subtype.as_deref().unwrap_or("znodefs")
    }

    pub(crate) fn session_timeout(&self) -> Duration {
        self.session_timeout.unwrap_or(TIMEOUT_DEFAULT)
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        self.connect_timeout.unwrap_or(TIMEOUT_DEFAULT)
    }

    /// Adds a `-o` argument: a comma-separated list in which `\,` stands for a comma. Later options
    /// override earlier ones, and `_` and `-` are equivalent in names. Unknown options are ignored
    /// if `sloppy` (`mount -s`).
    pub(super) fn add(
        &mut self,
        list: &str,
        sloppy: bool,
        accounts: &dyn Accounts,
    ) -> Result<(), OptionError> {
        for item in split_list(list) {
            match self.add_one(&item, accounts) {
                Err(OptionError::Unknown { .. }) if sloppy => {}
                result => result?,
            }
        }
        if self.mount.fresh && self.mount.stale.is_some() {
            let reason = "it excludes stale, which answers reads without a quorum (choose one)";
            return Err(OptionError::Refused { name: "fresh", reason });
        }
        Ok(())
    }

    fn add_one(&mut self, item: &str, accounts: &dyn Accounts) -> Result<(), OptionError> {
        let (written, value) = split_option(item);
        let name = written.trim().to_ascii_lowercase().replace('-', "_");
        // x-systemd.automount, X-mount.mkdir and the like are meant for other programs.
        if name.starts_with("x_") || IGNORED.split(' ').any(|ignored| ignored == name) {
            return Ok(());
        }
        let found = known().find(|(known, ..)| *known == name);
        let (name, example, set) = found.ok_or_else(|| refused_or_unknown(&name, written))?;
        let value = match (example, value) {
            (None, Some(value)) => {
                return Err(OptionError::ValueUnexpected { name, value: value.into() });
            }
            (Some(example), None | Some("")) => {
                return Err(OptionError::ValueMissing { name, example });
            }
            (_, value) => value.unwrap_or_default(),
        };
        set(self, Given { name, value, accounts }).map_err(|reason| OptionError::BadValue {
            name,
            value: value.into(),
            reason,
        })
    }
}

fn refused_or_unknown(name: &str, written: &str) -> OptionError {
    match name {
        "remount" => OptionError::Refused {
            name: "remount",
            reason: "change options with --take-over, or unmount it and mount it again",
        },
        "bind" | "rbind" | "move" => {
            OptionError::Refused { name: "bind", reason: "use mount --bind on an existing mount" }
        }
        _ => OptionError::Unknown { name: written.to_owned(), nearest: nearest(name) },
    }
}

/// Returns up to two known names that differ in at most a third of their letters, nearest first.
fn nearest(name: &str) -> Vec<&'static str> {
    let mut candidates: Vec<(usize, &'static str)> = known()
        .map(|(known, ..)| known)
        .chain(IGNORED.split(' '))
        .map(|known| (strsim::damerau_levenshtein(name, known), known))
        .filter(|(distance, known)| *distance <= known.len().div_ceil(3).min(3))
        .filter(|(distance, known)| *distance < known.len())
        .collect();
    candidates.sort_unstable();
    candidates.into_iter().take(2).map(|(_, known)| known).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct TestAccounts;

    impl Accounts for TestAccounts {
        fn uid(&self, name: &str) -> Option<u32> {
            (name == "alice").then_some(1001)
        }

        fn gid(&self, name: &str) -> Option<u32> {
            (name == "staff").then_some(50)
        }
    }

    fn parse(list: &str) -> Result<Options, OptionError> {
        let mut options = Options::default();
        options.add(list, false, &TestAccounts)?;
        Ok(options)
    }

    fn message(list: &str) -> String {
        parse(list).expect_err(list).to_string()
    }

    #[test]
    fn the_usual_options_take_effect() {
        let options =
            parse("ro,allow_other,uid=alice,gid=50,umask=027,fsname=tree,subtype=zk").unwrap();
        assert!(options.mount.read_only);
        assert_eq!(options.access, Access::Everyone);
        assert_eq!(
            (options.mount.uid, options.mount.gid, options.mount.umask),
            (Some(1001), Some(50), Some(0o027))
        );
        assert_eq!(options.fsname.as_deref(), Some("tree"));
        assert_eq!(options.subtype(), "zk");
    }

    #[test]
    fn an_empty_list_changes_nothing() {
        assert_eq!(parse("").unwrap(), Options::default());
        assert_eq!(parse(",,").unwrap(), Options::default());
    }

    #[test]
    fn underscore_and_hyphen_are_equivalent() {
        assert_eq!(parse("allow-root").unwrap().access, Access::OwnerAndRoot);
        assert_eq!(parse("session-timeout=5").unwrap().session_timeout(), Duration::from_secs(5));
    }

    #[test]
    fn later_options_override_earlier_ones() {
        assert!(!parse("ro,rw").unwrap().mount.read_only);
        assert_eq!(parse("allow_other,allow_root").unwrap().access, Access::OwnerAndRoot);
    }

    #[test]
    fn options_of_fstab_and_systemd_are_ignored() {
        let list = "defaults,_netdev,nofail,noauto,user,users,nouser,x-systemd.automount,\
                    x-systemd.idle-timeout=60,X-mount.mkdir=0755,nosuid,suid,nodev,dev,exec,noatime,\
                    relatime,async,max_read=131072,auto_unmount,default_permissions";
        assert_eq!(parse(list).unwrap(), Options::default());
    }

    #[test]
    fn unknown_options_are_reported_with_similar_ones() {
        assert_eq!(
            message("alow_other"),
            "unknown mount option \"alow_other\": did you mean allow_other?"
        );
        assert_eq!(
            message("nonemtpy"),
            "unknown mount option \"nonemtpy\": did you mean nonempty?"
        );
        assert_eq!(
            message("zzzzzz"),
            "unknown mount option \"zzzzzz\" (znode-mount --help lists the options)"
        );
    }

    #[test]
    fn missing_and_unexpected_values_are_rejected() {
        assert_eq!(message("uid"), "mount option uid requires a value, such as uid=1000");
        assert_eq!(message("umask="), "mount option umask requires a value, such as umask=022");
        assert_eq!(message("ro=yes"), "mount option ro takes no value, found \"yes\"");
    }

    #[test]
    fn errors_for_invalid_values_describe_the_expected_format() {
        assert_eq!(message("uid=nosuch"), "mount option uid=nosuch: no such user");
        assert_eq!(message("gid=4294967295"), "mount option gid=4294967295: no such group");
        for list in ["umask=9", "umask=1777", "umask=-1"] {
            assert!(message(list).contains("octal"), "{list}");
        }
        for list in [
            "timeout=0",
            "timeout=abc",
            "timeout=25h",
            "timeout=5d",
            "timeout=99999999999999999999",
        ] {
            assert!(message(list).contains("expected a time"), "{list}");
        }
        assert!(message("subtype=a,subtype=a/b").contains("letters"));
        assert!(message("remount").contains("mount it again"));
    }

    #[test]
    fn the_cache_size_is_configurable() {
        assert_eq!(parse("").unwrap().mount.cached_bytes_max, 64 << 20);
        for (text, size) in [("0", 0), ("512K", 512 << 10), ("64m", 64 << 20), ("1G", 1 << 30)] {
            assert_eq!(parse(&format!("cache-size={text}")).unwrap().mount.cached_bytes_max, size);
        }
        for text in ["x", "1T", "-1", "99999999999999999999"] {
            let error = parse(&format!("cache_size={text}")).unwrap_err().to_string();
            assert!(error.contains("64M"), "{error}");
        }
        assert!(!parse("nocache").unwrap().mount.cache && parse("rw").unwrap().mount.cache);
    }

    #[test]
    fn the_tls_options_name_files() {
        let files = parse("tls-ca=/ca.pem,tls_cert=/me.pem").unwrap().identity;
        assert_eq!(files.tls_ca, Some("/ca.pem".into()));
        assert_eq!(files.tls_cert, Some("/me.pem".into()));
        assert_eq!(files.tls_key, None);
        assert_eq!(
            message("tls_ca"),
            "mount option tls_ca requires a value, such as tls_ca=/etc/znodefs/ca.pem"
        );
    }

    #[test]
    fn times_have_units() {
        assert_eq!(parse("timeout=500ms").unwrap().session_timeout(), Duration::from_millis(500));
        assert_eq!(
            parse("connect_timeout=2m").unwrap().connect_timeout(),
            Duration::from_secs(120)
        );
    }

    #[test]
    fn stale_takes_a_duration() {
        assert_eq!(parse("stale=2d").unwrap().mount.stale, Some(Duration::from_secs(2 * 86_400)));
        assert_eq!(message("stale"), "mount option stale requires a value, such as stale=1h");
        for list in ["stale=0", "stale=yes", "stale=-1", "stale=366d"] {
            assert!(message(list).contains("expected a time from 1ms to 365d"), "{list}");
        }
    }

    #[test]
    fn fresh_excludes_stale() {
        assert!(parse("fresh").unwrap().mount.fresh);
        for list in ["fresh,stale=1h", "stale=1h,fresh"] {
            assert!(message(list).contains("it excludes stale"), "{list}");
        }
    }

    #[test]
    fn a_label_keeps_its_commas_and_cannot_add_options() {
        for list in [r#"context="u:r:t:s0:c1,c2",ro"#, r"context=u:r:t:s0:c1\,c2,ro"] {
            let options = parse(list).unwrap();
            assert_eq!(options.contexts["context"], "u:r:t:s0:c1,c2");
            assert!(options.mount.read_only);
        }
        for list in [r#"context="a,ro"#, r#"fscontext=a"\,suid\,"b"#, r#"rootcontext="""#] {
            assert!(message(list).contains("expected an SELinux label"), "{list}");
        }
        assert!(parse(r#"fsname="a,ro"#).unwrap().mount.read_only);
    }

    #[test]
    fn a_comma_can_be_escaped() {
        assert_eq!(parse("fsname=a:1\\,b:2,ro").unwrap().fsname.as_deref(), Some("a:1,b:2"));
    }
}
