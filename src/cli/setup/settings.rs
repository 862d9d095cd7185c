//! The text of the generated `client.conf` and `zoo.cfg`. In an existing file, only the list of
//! servers is updated. No I/O.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use znodefs_client::ConnectString;
use znodefs_common::properties::{self, Property};

use super::bundle::Bundle;

pub const AUTHORITY_FILE: &str = "ca.pem";
pub const IDENTITY_FILE: &str = "host.pem";
pub const CLIENT_FILE: &str = "client.conf";
pub const REPLICA_FILE: &str = "zoo.cfg";

/// The prefix of the line in `client.conf` with the version of the server list. It is a comment,
/// since older versions reject unknown keys.
const MEMBERS_VERSION: &str = "# version of the list of servers: ";

pub fn mount(old: Option<&str>, options: &str) -> String {
    let new = "# Options of znode-mount(8). The servers and the identity are in client.conf.\n";
    with_lines(old.unwrap_or(new), "OPTIONS=", &format!("OPTIONS={options}\n"))
}

/// Returns the options in the settings of a mount, or the default of its unit.
pub fn mount_options(text: &str) -> &str {
    of_mount(text, "OPTIONS").map_or("rw", |options| options.trim_matches(['"', '\'']))
}

/// Returns the subtree that the options of a mount name.
pub fn chroot_in(options: Option<&str>) -> Option<&str> {
    options?.rsplit(',').find_map(|option| option.strip_prefix("chroot="))
}

/// Returns the options of a mount that had the `old` ones. `subtree` replaces only the `chroot=` in
/// them. `own` and `further` replace all others, unless the mount exists and `further` is `None`.
pub fn changed_options(
    old: Option<&str>,
    own: &str,
    subtree: Option<&str>,
    further: Option<&str>,
) -> String {
    let subtree = subtree.or(chroot_in(further)).or(chroot_in(old));
    let all = match (old, further) {
        (Some(old), None) if subtree == chroot_in(Some(old)) => return old.into(),
        (Some(old), None) => [old, ""],
        _ => [own, further.unwrap_or_default()],
    };
    let chroot = subtree.map(|subtree| format!("chroot={subtree}"));
    let others = all.iter().flat_map(|options| options.split(','));
    let others = others.filter(|option| !option.is_empty() && !option.starts_with("chroot="));
    others.chain(chroot.as_deref()).collect::<Vec<_>>().join(",")
}

/// Makes the settings of a mount name another `client.conf` than that of the host.
pub fn with_source(text: &str, client_file: &Path) -> String {
    with_lines(text, "SOURCE=", &format!("SOURCE={}\n", client_file.display()))
}

/// Returns a value in the settings of a mount.
pub fn of_mount<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    settings(text).filter(|(name, _)| *name == key).last().map(|(_, value)| value)
}

pub fn client(old: Option<&str>, servers: &ConnectString) -> String {
    let new = format!(
        "# How znode, znode-mount and znoded restore reach the ensemble.\n\
         # 'znode ensemble' updates the servers, and keeps your other changes.\n\
         tls_ca={AUTHORITY_FILE}\n\
         tls_cert={IDENTITY_FILE}\n"
    );
    let text = old.unwrap_or(&new);
    let chroot = listed_servers(text).and_then(|listed| listed.chroot);
    with_lines(text, "servers", &format!("servers={servers}{}\n", chroot.unwrap_or_default()))
}

/// Returns the servers of a `client.conf`.
pub fn listed_servers(text: &str) -> Option<ConnectString> {
    let (_, value) = settings(text).filter(|(key, _)| *key == "servers").last()?;
    value.trim_matches(['"', '\'']).parse().ok()
}

/// Returns the version of the members that a `client.conf` lists.
pub fn members_version(text: &str) -> Option<i64> {
    text.lines().find_map(|line| line.strip_prefix(MEMBERS_VERSION)?.trim().parse().ok())
}

/// Records that version, unless the file has a later one.
pub fn with_members_version(text: String, version: Option<i64>) -> String {
    match version {
        Some(version) if Some(version) > members_version(&text) => {
            with_lines(&text, MEMBERS_VERSION, &format!("{MEMBERS_VERSION}{version}\n"))
        }
        _ => text,
    }
}

pub fn replica(old: Option<&str>, bundle: &Bundle, etc: &Path, data: &Path) -> String {
    let escaped = |path: &Path| path.display().to_string().replace('\\', "\\\\");
    let data = escaped(data);
    let identity = escaped(&etc.join(IDENTITY_FILE));
    let authority = escaped(&etc.join(AUTHORITY_FILE));
    let port = bundle.client_port;
    let addresses = match bundle.identity.name.address().filter(IpAddr::is_loopback) {
        // The replicas share one machine.
        Some(address) => format!("secureClientPortAddress={address}"),
        // On the host itself, its name may resolve to 127.0.1.1 or to the outside of a NAT.
        None => "quorumListenOnAllIPs=true".into(),
    };
    let limits = bundle.tree_bytes_max.map_or(String::new(), |bytes| {
        format!("\n# Keep these equal on all replicas.\nmaxTreeBytes={bytes}\nenforceQuota=true\n")
    });
    let new = format!(
        "\
# Configuration of znoded(8). After a change: systemctl restart znoded
# 'znode ensemble join' updates the server.N lines, and keeps your other changes.
dataDir={data}
secureClientPort={port}
{addresses}
extendedTypesEnabled=true
4lw.commands.whitelist=mntr,ruok,isro
{limits}
# Clients need a certificate, whose role says what they may do.
ssl.roles=true
ssl.keyStore.location={identity}
ssl.trustStore.location={authority}
client.certReload=true

# Replicas need one too.
sslQuorum=true
ssl.quorum.keyStore.location={identity}
ssl.quorum.trustStore.location={authority}
sslQuorumReloadCertFiles=true

reconfigEnabled=true
standaloneEnabled=false
"
    );
    with_lines(old.unwrap_or(&new), "server.", &String::from(bundle.members.clone()))
}

/// Returns whether a `zoo.cfg` has only the settings with which the package installs it.
pub fn is_packaged(text: &str) -> bool {
    let packaged = [
        ("dataDir", "/var/lib/znodefs"),
        ("clientPort", "2181"),
        ("clientPortAddress", "127.0.0.1"),
    ];
    let settings = replica_settings(text);
    let pairs = settings.iter().map(|one| (&*one.key, &*one.value));
    // The file of 0.11 lacks this line, and an upgrade keeps that file.
    pairs.filter(|(key, _)| *key != "clientPortOwnerOnly").eq(packaged)
}

/// Returns whether a `zoo.cfg` admits clients by their roles, as a generated one does.
pub fn has_roles(text: &str) -> bool {
    properties::value(&replica_settings(text), "ssl.roles")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Returns the `dataDir` of a `zoo.cfg`.
pub fn data_dir(text: &str) -> Option<PathBuf> {
    properties::value(&replica_settings(text), "dataDir").map(PathBuf::from)
}

/// Returns the settings of a `zoo.cfg`; none if it is malformed.
fn replica_settings(text: &str) -> Vec<Property> {
    properties::parse(REPLICA_FILE, text).unwrap_or_default()
}

/// Returns the settings of a `client.conf`.
fn settings(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines =
        text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let pairs = lines.map(|line| line.split_once('=').unwrap_or((line, "")));
    pairs.map(|(key, value)| (key.trim(), value.trim()))
}

/// Puts `new` in place of the lines that begin with `prefix`, or else at the end.
fn with_lines(text: &str, prefix: &str, new: &str) -> String {
    let mut new = Some(new);
    let mut result = String::new();
    let mut is_continued = false;
    for line in text.lines() {
        if is_continued || line.trim_start().starts_with(prefix) {
            is_continued = properties::continues(line);
            result.extend(new.take());
        } else {
            result.extend([line, "\n"]);
        }
    }
    result.extend(new);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_the_package_is_recognized_until_it_is_edited() {
        let packaged = include_str!("../../../scripts/debian/zoo.cfg");
        assert!(is_packaged(packaged));
        assert!(is_packaged(&packaged.replace("clientPortOwnerOnly=true\n", "")));
        assert!(!is_packaged(&packaged.replace("#server", "server")));
    }

    #[test]
    fn a_zoo_cfg_is_read_with_the_syntax_of_java() {
        assert!(
            has_roles("! mine\nssl.roles : true") && !has_roles("ssl.roles=true\nssl.roles false")
        );
        assert_eq!(with_lines("server.1=a:\\\n  1:2\nb=c", "server.", "new\n"), "new\nb=c\n");
    }

    #[test]
    fn new_servers_keep_the_chroot_and_the_other_lines() {
        let old = "# mine\n servers = a:1/app\ntls_ca=x";
        let new = client(Some(old), &"b:2".parse().unwrap());
        assert_eq!(new, "# mine\nservers=b:2/app\ntls_ca=x\n");
    }
}
