//! Parses mount options (`-o`). Does no I/O: account names are resolved through [`Accounts`], and
//! files and the mountpoint are checked by [`crate::cli::plan`].

use std::path::PathBuf;
use std::time::Duration;

/// The default of `connect_timeout`.
pub const CONNECT_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The default of `timeout`.
pub const SESSION_TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// The longest timeout, one day. Longer ones are probably milliseconds given as seconds.
const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The users who may access the mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Access {
    /// Only the mounting user (the kernel's default for FUSE).
    #[default]
    Owner,
    /// The mounting user and root (`allow_root`).
    OwnerAndRoot,
    /// All users, subject to permission bits (`allow_other`).
    Everyone,
}

/// The files of the `tls_` options.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TlsFiles {
    /// The authorities that sign the servers' certificates.
    pub ca: Option<PathBuf>,
    /// The certificate of the mount.
    pub cert: Option<PathBuf>,
    /// Its private key, if it is not in the same file.
    pub key: Option<PathBuf>,
}

/// The options that have an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// `ro`: the file system rejects all changes with EROFS.
    pub read_only: bool,
    /// `allow_other`, `allow_root`.
    pub access: Access,
    /// `uid=`: the default owner, or the mounting user.
    pub uid: Option<u32>,
    /// `gid=`: the default group, or that of the mounting user.
    pub gid: Option<u32>,
    /// `umask=`: permission bits to hide. If `None`, the mounting user's umask applies to files
    /// without a stored mode.
    pub umask: Option<u32>,
    /// `fsname=`: the source shown in /proc/mounts, or the server list.
    pub fsname: Option<String>,
    /// `subtype=`: the type shown in /proc/mounts after `fuse.`.
    pub subtype: String,
    /// `nonempty`: mount over a directory that is not empty.
    pub allow_nonempty: bool,
    /// `strict_chmod`: reject chmod where it does not bind other clients.
    pub strict_chmod: bool,
    /// `sync`: commit every write immediately.
    pub sync: bool,
    /// `noexec`: do not run programs from the mount.
    pub no_exec: bool,
    /// `timeout=`, `session_timeout=`: the requested session timeout.
    pub session_timeout: Duration,
    /// `connect_timeout=`: how long to wait for the first server to answer.
    pub connect_timeout: Duration,
    /// `credentials=`: a file of `digest:user:password` lines.
    pub credentials: Option<PathBuf>,
    /// `tls_ca=`, `tls_cert=`, `tls_key=`: PEM files for TLS.
    pub tls: TlsFiles,
    /// `log=`: the log file, instead of standard error or syslog.
    pub log_file: Option<PathBuf>,
    /// `nocache`: disables caching.
    pub no_cache: bool,
    /// `jute_maxbuffer=`: the maximum request length in bytes.
    pub request_length_max: Option<usize>,
    /// `cache_size=`: the maximum size of cached values in bytes.
    pub cache_size: Option<usize>,
    /// `debug`: the same as `-vv`.
    pub debug: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            read_only: false,
            access: Access::default(),
            uid: None,
            gid: None,
            umask: None,
            fsname: None,
            subtype: String::from("znodefs"),
            allow_nonempty: false,
            strict_chmod: false,
            sync: false,
            no_exec: false,
            session_timeout: SESSION_TIMEOUT_DEFAULT,
            connect_timeout: CONNECT_TIMEOUT_DEFAULT,
            credentials: None,
            tls: TlsFiles::default(),
            log_file: None,
            no_cache: false,
            request_length_max: None,
            cache_size: None,
            debug: false,
        }
    }
}

/// Resolves account names.
pub trait Accounts {
    /// Returns the ID of a user.
    fn uid(&self, name: &str) -> Option<u32>;
    /// Returns the ID of a group.
    fn gid(&self, name: &str) -> Option<u32>;
}

/// Uses the system's user and group database.
pub struct SystemAccounts;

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
pub enum OptionError {
    /// Neither an option of this program nor one that every mount accepts.
    #[error("unknown mount option {name:?}{}", suggestion(.nearest))]
    Unknown {
        /// The option as it was written.
        name: String,
        /// Similar known options.
        nearest: Vec<&'static str>,
    },
    /// `uid=` without a value.
    #[error("mount option {name} requires a value, such as {name}={example}")]
    ValueMissing {
        /// The canonical name.
        name: &'static str,
        /// An example value.
        example: &'static str,
    },
    /// `ro=yes`.
    #[error("mount option {name} takes no value, found {value:?}")]
    ValueUnexpected {
        /// The canonical name.
        name: &'static str,
        value: String,
    },
    /// An invalid value.
    #[error("mount option {name}={value}: {reason}")]
    BadValue {
        /// The canonical name.
        name: &'static str,
        value: String,
        /// The expected format.
        reason: String,
    },
    /// An option of mount(8) that this program cannot support.
    #[error("mount option {name} is not supported: {reason}")]
    Refused {
        /// The canonical name.
        name: &'static str,
        /// The reason and an alternative.
        reason: &'static str,
    },
}

fn suggestion(nearest: &[&str]) -> String {
    match nearest {
        [] => String::from(" (znode-mount --help lists the options)"),
        [only] => format!(": did you mean {only}?"),
        [first, rest @ ..] => format!(": did you mean {first} or {}?", rest.join(" or ")),
    }
}

/// Options with an effect, in the order of the help.
const KNOWN: &[&str] = &[
    "ro",
    "rw",
    "allow_other",
    "allow_root",
    "default_permissions",
    "uid",
    "gid",
    "umask",
    "auto_unmount",
    "fsname",
    "subtype",
    "nonempty",
    "strict_chmod",
    "sync",
    "async",
    "timeout",
    "session_timeout",
    "connect_timeout",
    "credentials",
    "tls_ca",
    "tls_cert",
    "tls_key",
    "log",
    "noexec",
    "nocache",
    "cache_size",
    "jute_maxbuffer",
    "debug",
];

/// Options of mount(8), fstab, systemd and libfuse that have no effect: they concern other
/// programs, describe what the mount does anyway (`nosuid`, `nodev`, `direct_io`), or tune caches
/// that it does not have.
const IGNORED: &[&str] = &[
    "_netdev",
    "atime",
    "attr_timeout",
    "auto",
    "auto_cache",
    "big_writes",
    "blksize",
    "comment",
    "defaults",
    "dev",
    "diratime",
    "direct_io",
    "dirsync",
    "entry_timeout",
    "exec",
    "group",
    "hard_remove",
    "intr",
    "iversion",
    "kernel_cache",
    "large_read",
    "lazytime",
    "loud",
    "max_background",
    "max_read",
    "max_readahead",
    "max_write",
    "negative_timeout",
    "noatime",
    "noauto",
    "nodev",
    "nodiratime",
    "nofail",
    "noiversion",
    "nolazytime",
    "nomand",
    "norelatime",
    "nostrictatime",
    "nosuid",
    "nouser",
    "owner",
    "readdir_ino",
    "relatime",
    "silent",
    "strictatime",
    "suid",
    "use_ino",
    "user",
    "users",
];

impl Options {
    /// Adds a `-o` argument: a comma-separated list in which `\,` stands for a comma. Later options
    /// override earlier ones, and `_` and `-` are equivalent in names.
    ///
    /// # Errors
    ///
    /// The first unknown option or invalid value.
    pub fn add(&mut self, list: &str, accounts: &dyn Accounts) -> Result<(), OptionError> {
        for item in split_list(list) {
            if !item.is_empty() {
                self.add_one(&item, accounts)?;
            }
        }
        Ok(())
    }

    /// Adds a `-o` argument like [`Options::add`], but ignores unknown options if `sloppy` (`mount
    /// -s`).
    ///
    /// # Errors
    ///
    /// See [`Options::add`].
    pub fn add_sloppy(
        &mut self,
        list: &str,
        sloppy: bool,
        accounts: &dyn Accounts,
    ) -> Result<(), OptionError> {
        for item in split_list(list) {
            match self.add(&item.replace(',', "\\,"), accounts) {
                Err(OptionError::Unknown { .. }) if sloppy => {}
                result => result?,
            }
        }
        Ok(())
    }

    fn add_one(&mut self, item: &str, accounts: &dyn Accounts) -> Result<(), OptionError> {
        let (written, value) = match item.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (item, None),
        };
        let name = written.trim().to_ascii_lowercase().replace('-', "_");
        // x-systemd.automount, X-mount.mkdir and the like are meant for other programs.
        if name.starts_with("x_") || IGNORED.contains(&name.as_str()) {
            return Ok(());
        }
        let Some(&known) = KNOWN.iter().find(|known| **known == name) else {
            return Err(refused_or_unknown(&name, written));
        };
        match value {
            Some(value) => self.set_value(known, value, accounts),
            None => self.set_flag(known),
        }
    }

    fn set_flag(&mut self, name: &'static str) -> Result<(), OptionError> {
        match name {
            "ro" => self.read_only = true,
            "rw" => self.read_only = false,
            "allow_other" => self.access = Access::Everyone,
            "allow_root" => self.access = Access::OwnerAndRoot,
            // Always on: the kernel checks permissions if other users have access, and the guard
            // takes over after a crash.
            "default_permissions" | "auto_unmount" => {}
            "nonempty" => self.allow_nonempty = true,
            "sync" => self.sync = true,
            "async" => self.sync = false,
            "strict_chmod" => self.strict_chmod = true,
            "noexec" => self.no_exec = true,
            "nocache" => self.no_cache = true,
            "debug" => self.debug = true,
            _ => return Err(OptionError::ValueMissing { name, example: example_of(name) }),
        }
        Ok(())
    }

    fn set_value(
        &mut self,
        name: &'static str,
        value: &str,
        accounts: &dyn Accounts,
    ) -> Result<(), OptionError> {
        let bad = |reason: String| OptionError::BadValue { name, value: value.to_owned(), reason };
        if value.is_empty() {
            return Err(OptionError::ValueMissing { name, example: example_of(name) });
        }
        match name {
            "uid" => {
                let uid = account(value, |user| accounts.uid(user));
                self.uid = Some(uid.ok_or_else(|| bad(String::from("no such user")))?);
            }
            "gid" => {
                let gid = account(value, |group| accounts.gid(group));
                self.gid = Some(gid.ok_or_else(|| bad(String::from("no such group")))?);
            }
            "umask" => self.umask = Some(octal_mask(value).map_err(bad)?),
            "fsname" => self.fsname = Some(one_line(value).map_err(bad)?),
            "subtype" => self.subtype = type_name(value).map_err(bad)?,
            "timeout" | "session_timeout" => self.session_timeout = seconds(value).map_err(bad)?,
            "connect_timeout" => self.connect_timeout = seconds(value).map_err(bad)?,
            "credentials" => self.credentials = Some(PathBuf::from(value)),
            "tls_ca" => self.tls.ca = Some(PathBuf::from(value)),
            "tls_cert" => self.tls.cert = Some(PathBuf::from(value)),
            "tls_key" => self.tls.key = Some(PathBuf::from(value)),
            "cache_size" => self.cache_size = Some(bytes(value).map_err(bad)?),
            "jute_maxbuffer" => {
                let length = bytes(value).map_err(bad)?;
                if !(1024..=i32::MAX as usize).contains(&length) {
                    return Err(bad(String::from(
                        "expected 1K to 2047M, as in the servers' zoo.cfg",
                    )));
                }
                self.request_length_max = Some(length);
            }
            "log" => self.log_file = Some(PathBuf::from(value)),
            _ => return Err(OptionError::ValueUnexpected { name, value: value.to_owned() }),
        }
        Ok(())
    }
}

fn refused_or_unknown(name: &str, written: &str) -> OptionError {
    match name {
        "remount" => OptionError::Refused {
            name: "remount",
            reason: "unmount it and mount it again with the new options",
        },
        "bind" | "rbind" | "move" => {
            OptionError::Refused { name: "bind", reason: "use mount --bind on an existing mount" }
        }
        _ => OptionError::Unknown { name: written.to_owned(), nearest: nearest(name) },
    }
}

/// Returns up to two known names that differ in at most a third of their letters, nearest first.
fn nearest(name: &str) -> Vec<&'static str> {
    let mut candidates: Vec<(usize, &'static str)> = KNOWN
        .iter()
        .chain(IGNORED)
        .map(|known| (strsim::damerau_levenshtein(name, known), *known))
        .filter(|(distance, known)| *distance <= known.len().div_ceil(3).min(3) && *distance < 4)
        .filter(|(distance, known)| *distance < known.len())
        .collect();
    candidates.sort_unstable();
    candidates.into_iter().take(2).map(|(_, known)| known).collect()
}

fn example_of(name: &str) -> &'static str {
    match name {
        "uid" | "gid" => "1000",
        "umask" => "022",
        "fsname" => "tree",
        "subtype" => "znodefs",
        "credentials" => "/etc/znodefs/credentials",
        "tls_ca" => "/etc/znodefs/ca.pem",
        "tls_cert" => "/etc/znodefs/client.pem",
        "tls_key" => "/etc/znodefs/client-key.pem",
        "cache_size" => "64M",
        "jute_maxbuffer" => "4M",
        "log" => "/var/log/znode-mount.log",
        _ => "30",
    }
}

fn split_list(list: &str) -> Vec<String> {
    let mut items = vec![String::new()];
    let mut characters = list.chars().peekable();
    while let Some(character) = characters.next() {
        let last = items.len() - 1;
        match character {
            '\\' if characters.peek() == Some(&',') => {
                characters.next();
                items[last].push(',');
            }
            ',' => items.push(String::new()),
            other => items[last].push(other),
        }
    }
    items
}

/// Accepts a number or a name. u32::MAX means "no change" to the kernel, so it is not a valid ID.
fn account(value: &str, by_name: impl Fn(&str) -> Option<u32>) -> Option<u32> {
    match value.parse::<u32>() {
        Ok(u32::MAX) => None,
        Ok(number) => Some(number),
        Err(_) => by_name(value),
    }
}

fn octal_mask(value: &str) -> Result<u32, String> {
    match u32::from_str_radix(value, 8) {
        Ok(mask) if mask <= 0o777 => Ok(mask),
        _ => Err(String::from("expected an octal permission mask from 000 to 777, such as 022")),
    }
}

fn one_line(value: &str) -> Result<String, String> {
    if value.chars().any(char::is_control) {
        return Err(String::from("control characters are not allowed"));
    }
    Ok(value.to_owned())
}

fn type_name(value: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-');
    if value.chars().all(fits) {
        Ok(value.to_owned())
    } else {
        Err(String::from("only letters, digits, _ and - are allowed"))
    }
}

fn seconds(value: &str) -> Result<Duration, String> {
    znodefs::duration::parse(value, TIMEOUT_MAX)
        .ok_or_else(|| "expected a time from 1ms to 24h, such as 30 (seconds), 500ms or 2m".into())
}

/// Parses a number of bytes, or a number with `K`, `M` or `G`.
fn bytes(value: &str) -> Result<usize, String> {
    let digits = value.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match value[digits.len()..].to_ascii_uppercase().as_str() {
        "" => Some(1),
        "K" => Some(1 << 10),
        "M" => Some(1 << 20),
        "G" => Some(1 << 30),
        _ => None,
    };
    let size = digits.parse::<usize>().ok().zip(unit).and_then(|(n, unit)| n.checked_mul(unit));
    size.ok_or_else(|| String::from("expected a number of bytes, such as 64M, 512K or 0"))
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
        options.add(list, &TestAccounts)?;
        Ok(options)
    }

    fn message(list: &str) -> String {
        parse(list).expect_err(list).to_string()
    }

    #[test]
    fn the_usual_options_take_effect() {
        let options =
            parse("ro,allow_other,uid=alice,gid=50,umask=027,fsname=tree,subtype=zk").unwrap();
        assert!(options.read_only);
        assert_eq!(options.access, Access::Everyone);
        assert_eq!((options.uid, options.gid, options.umask), (Some(1001), Some(50), Some(0o027)));
        assert_eq!(options.fsname.as_deref(), Some("tree"));
        assert_eq!(options.subtype, "zk");
    }

    #[test]
    fn an_empty_list_changes_nothing() {
        assert_eq!(parse("").unwrap(), Options::default());
        assert_eq!(parse(",,").unwrap(), Options::default());
    }

    #[test]
    fn underscore_and_hyphen_are_equivalent() {
        assert_eq!(parse("allow-root").unwrap().access, Access::OwnerAndRoot);
        assert_eq!(parse("session-timeout=5").unwrap().session_timeout, Duration::from_secs(5));
    }

    #[test]
    fn later_options_override_earlier_ones() {
        assert!(!parse("ro,rw").unwrap().read_only);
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
        assert_eq!(parse("").unwrap().cache_size, None);
        for (text, size) in [("0", 0), ("512K", 512 << 10), ("64m", 64 << 20), ("1G", 1 << 30)] {
            assert_eq!(parse(&format!("cache-size={text}")).unwrap().cache_size, Some(size));
        }
        for text in ["x", "1T", "-1", "99999999999999999999"] {
            let error = parse(&format!("cache_size={text}")).unwrap_err().to_string();
            assert!(error.contains("64M"), "{error}");
        }
        assert!(parse("nocache").unwrap().no_cache && !parse("rw").unwrap().no_cache);
    }

    #[test]
    fn the_tls_options_name_files() {
        let tls = parse("tls-ca=/ca.pem,tls_cert=/me.pem").unwrap().tls;
        assert_eq!((tls.ca, tls.cert), (Some("/ca.pem".into()), Some("/me.pem".into())));
        assert_eq!(tls.key, None);
        assert_eq!(
            message("tls_ca"),
            "mount option tls_ca requires a value, such as tls_ca=/etc/znodefs/ca.pem"
        );
    }

    #[test]
    fn times_have_units() {
        assert_eq!(parse("timeout=500ms").unwrap().session_timeout, Duration::from_millis(500));
        assert_eq!(parse("connect_timeout=2m").unwrap().connect_timeout, Duration::from_secs(120));
    }

    #[test]
    fn a_comma_can_be_escaped() {
        assert_eq!(parse("fsname=a:1\\,b:2,ro").unwrap().fsname.as_deref(), Some("a:1,b:2"));
    }
}
