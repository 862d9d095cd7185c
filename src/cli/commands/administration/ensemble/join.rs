//! `znode ensemble join`: installs a bundle on its host, and starts the replica or a mount.

mod admission;
mod home;
mod locks;
mod restore;
mod user;

use std::io::{self, BufRead, IsTerminal, Read};
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::unistd::User;
use tempfile::NamedTempFile;
use znodefs_common::root_path;
use znodefs_wire::role::Role;

use super::administrator::{format_time, say};
use crate::cli::arguments::parse_path;
use crate::cli::connector::Given;
use crate::cli::failure::{Failure, print_message};
use crate::cli::output::{print_lines, shell_word};
use crate::cli::setup::bundle::{self, Bundle};
use crate::cli::setup::install::{Installation, Installed};
use crate::cli::setup::machine::{self, systemctl, unit_instance};
use crate::cli::setup::place::Place;
use crate::cli::setup::updatedb;
use admission::Admission;
use restore::Restore;

/// In bytes; far more than the bundle of the largest ensemble.
const INPUT_LENGTH_MAX: u64 = 1 << 20;

/// Install a bundle on this host, and start its replica or a mount
///
/// Writes ca.pem, host.pem and client.conf to /etc/znodefs, and for a replica zoo.cfg and
/// /var/lib/znodefs/myid. Starts the units, or prints the commands on a host without systemd.
///
/// With --user, the files go to /etc/znodefs/users/UID. The user must have an ID of its own, and only
/// root may be able to change the path of the mountpoint. If you are not root, the files go to
/// ~/.config/znodefs, and the mount lasts until it is unmounted or the machine stops.
///
/// To apply a newer bundle, run the command again. It replaces the certificate and the list of
/// servers, keeps your other settings, and restarts nothing. If the key has changed, it reloads the
/// mounts, which keep their locks. The command refuses an older or revoked bundle, and never replaces
/// another ensemble's files or data.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  ssh root@zk1 znode ensemble join - < prod/zk1.bundle
  ssh root@web1 znode ensemble join --mount /mnt/zk - < prod/web1.bundle
  znode ensemble join --user billing --mount /run/billing --path /billing billing-1.bundle
  cat prod/zk1.bundle BACKUP | ssh root@zk1 znode ensemble join --restore - -")]
pub struct JoinCommand {
    /// This host's bundle, or - to read standard input
    bundle: PathBuf,
    /// Install the key of a service for this user alone, beside that of the host
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Mount the tree there, now and at every boot; for all users, unless --user is given
    #[arg(long, value_name = "DIR", value_parser = parse_mountpoint)]
    mount: Option<String>,
    /// Mount only this directory of the tree; required for a service
    #[arg(long, value_name = "PATH", requires = "mount", value_parser = parse_subtree)]
    path: Option<String>,
    /// Options of that mount, such as soft or ro,stale=1h; they replace its earlier ones
    #[arg(short = 'o', long = "options", value_name = "OPTS", requires = "mount", value_parser = parse_options)]
    mount_options: Vec<String>,
    /// Start the replica from this backup, after all replicas have lost their data; - reads it from
    /// standard input, after the bundle
    #[arg(long, value_name = "BACKUP")]
    restore: Option<PathBuf>,
    /// Restore a backup of an open ensemble although all hosts could then read its files of mode 600
    #[arg(long, requires = "restore")]
    force: bool,
    /// After 'znode ensemble rebuild', start the replica with an empty tree instead of a backup
    #[arg(long, conflicts_with = "restore")]
    empty: bool,
    /// Put all files below this directory, and start nothing
    #[arg(long, value_name = "DIR", value_parser = parse_root)]
    root: Option<PathBuf>,
    /// Accept a bundle whose host is neither this machine's name nor one of its addresses
    #[arg(long)]
    any_name: bool,
}

fn parse_mountpoint(text: &str) -> Result<String, &'static str> {
    let path = parse_path(text).ok().filter(|path| path != "/");
    path.ok_or("expected an absolute path without . and .., such as /mnt/zk")
}

/// The path becomes a mount option.
fn parse_subtree(text: &str) -> Result<String, &'static str> {
    let path =
        parse_path(text).ok().filter(|path| !path.contains(',') && parse_options(path).is_ok());
    path.ok_or("expected an absolute path without spaces, commas or quotes, such as /billing")
}

/// Validates mount options, which are written unquoted into a systemd `EnvironmentFile=`.
fn parse_options(text: &str) -> Result<String, &'static str> {
    let is_plain = !text.is_empty()
        && text
            .chars()
            .all(|character| character.is_alphanumeric() || "/-_.:,@+=[]".contains(character));
    is_plain
        .then(|| text.into())
        .ok_or("expected mount options without spaces or quotes, such as ro,stale=1h")
}

/// The path becomes part of lines in `zoo.cfg`.
fn parse_root(text: &str) -> Result<PathBuf, &'static str> {
    let is_text =
        |path: &PathBuf| path.to_str().is_some_and(|text| !text.contains(char::is_control));
    let path = std::path::absolute(text).ok().filter(is_text);
    path.ok_or("expected a path in UTF-8 without control characters")
}

/// A program to start.
struct Service {
    unit: String,
    /// The same without systemd.
    command: String,
    /// Whether it waits until the ensemble serves.
    needs_quorum: bool,
}

impl JoinCommand {
    pub async fn run(self, given: Given) -> Result<(), Failure> {
        let options = (!self.mount_options.is_empty()).then(|| self.mount_options.join(","));
        let options = options.as_deref();
        options.map_or(Ok(()), machine::check_mount_options)?;
        let bundle = self.read_bundle()?;
        check_clock(&bundle, machine::now())?;
        self.check_name(&bundle)?;
        if bundle.identity.role == Role::Service && self.mount.is_some() && self.path.is_none() {
            return Err(Failure::usage("a service can mount only its own directory: add --path"));
        }
        let root = self.root.as_deref().unwrap_or(Path::new("/"));
        let place = Place::of(&bundle, self.user.as_deref(), self.root.is_none())?;
        let installed = Installed::read(place.directory(root))?;
        if let (Place::User(user), None) = (&place, &self.root) {
            user::check(user, installed.identity.is_some(), self.mount.as_deref().map(Path::new))?;
        }
        // New files below --root replace nothing, and may be for a machine in another network.
        let admission = if self.root.is_none() || installed.identity.is_some() {
            Admission::ask(&given, &bundle, &installed).await?
        } else {
            Admission::default()
        };
        let installation =
            Installation::check(&bundle, &place, root, installed, admission.replaces_revoked_key)?;
        admission.objection.map_or(Ok(()), Err)?;
        if !admission.replaces_revoked_key {
            locks::warn_of_lost_rights(&given, &bundle, &installation).await;
        }
        match place {
            Place::Home(_) => self.install_at_home(&bundle, &installation, options, &given).await,
            _ => self.install(&bundle, &installation, options, &given).await,
        }
    }

    async fn install_at_home(
        &self,
        bundle: &Bundle,
        installation: &Installation<'_>,
        options: Option<&str>,
        given: &Given,
    ) -> Result<(), Failure> {
        let outdates_mounts = installation.write(None)?;
        say_installed(bundle, installation)?;
        let real = self.mount.as_ref().map(|path| home::prepare(Path::new(path))).transpose()?;
        for running in installation.mounts().iter().filter(|_| outdates_mounts) {
            let place = Path::new(running);
            if real.as_deref() != Some(place) {
                let options = installation.mount_options(&unit_instance(running), None, None)?;
                home::reload(&installation.client_file(), place, &options);
            }
        }
        let Some((mountpoint, real)) = self.mount.as_ref().zip(real) else {
            warn_of_servers(bundle, installation, given).await;
            return Ok(());
        };
        let instance = unit_instance(&real.to_string_lossy());
        let options = installation.mount_options(&instance, self.path.as_deref(), options)?;
        home::mount(&installation.client_file(), &real, &options)?;
        installation.write_mount(&instance, &real, &options)?;
        say(format!("mounted on {mountpoint}"))
    }

    async fn install(
        &self,
        bundle: &Bundle,
        installation: &Installation<'_>,
        options: Option<&str>,
        given: &Given,
    ) -> Result<(), Failure> {
        if self.restore.is_none() && !self.empty {
            admission::require_tree(given, bundle, installation).await?;
        }
        let (root, subtree) =
            (self.root.as_deref().unwrap_or(Path::new("/")), self.path.as_deref());
        let mount = self.mount.as_ref().map(|path| (unit_instance(path), root.join(&path[1..])));
        if let Some((instance, mountpoint)) = &mount {
            installation.check_mount(instance, mountpoint)?;
        }
        let piped = self.read_piped_backup()?;
        let backup = piped.as_ref().map(NamedTempFile::path).or(self.restore.as_deref());
        let restore =
            backup.map(|backup| Restore::check(backup, bundle, &installation.data, self.force));
        let restore = restore.transpose()?;

        let has_units = self.root.is_none() && machine::has_units();
        let owner = bundle.server_id.and_then(|_| machine::replica_user());
        let outdates_mounts = installation.write(owner.as_ref())?;
        let mut services = Vec::new();
        services.extend(bundle.server_id.map(|_| Service::replica(installation, owner)));
        if let Some((instance, mountpoint)) = &mount {
            let options = installation.mount_options(instance, subtree, options)?;
            installation.write_mount(instance, mountpoint, &options)?;
            if let Some(advice) = updatedb::advice(root) {
                print_message(&advice);
            }
            services.push(Service::mount(installation, instance, mountpoint, &options));
        }
        say_installed(bundle, installation)?;
        if let Some(restore) = restore {
            if restore.is_needed && has_units {
                // It may serve an empty tree.
                systemctl(&["stop", "znoded.service"])?;
            }
            print_lines(&mut io::stdout(), &(restore.run()? + "\n"))?;
            if bundle.revocations.is_none() {
                print_message(
                    "warning: this bundle of 0.3 has no revocations (run 'znode ensemble revoke DIR \
                     --again' as soon as the ensemble serves)",
                );
            }
        }

        if self.root.is_none() {
            warn_of_servers(bundle, installation, given).await;
        }
        if !has_units {
            return print_commands(&services, outdates_mounts);
        }
        self.start(&services, outdates_mounts, installation, given).await
    }

    async fn start(
        &self,
        services: &[Service],
        outdates_mounts: bool,
        installation: &Installation<'_>,
        given: &Given,
    ) -> Result<(), Failure> {
        let is_replica = services.iter().any(|service| !service.needs_quorum);
        // Mounts without a server may have missed an earlier reload.
        let were_disconnected = !installation.disconnected_mounts().is_empty();
        // A running mount may have older options, or an older program.
        let resolved = self.mount.as_ref().and_then(|it| root_path::resolve(Path::new(it)).ok());
        let is_mounted = resolved
            .is_some_and(|own| machine::mountpoints().iter().any(|it| own.path == Path::new(it)));
        // The generator must see the settings. Any trouble with systemd also shows in the next steps.
        let _ = systemctl(&["daemon-reload"]);
        if outdates_mounts || were_disconnected || is_mounted {
            let unit =
                |mountpoint: &String| format!("znode-mount@{}.service", unit_instance(mountpoint));
            let units = match self.user {
                Some(_) => installation.mounts().iter().map(unit).collect(),
                None => vec!["znode-mount@*.service".into()],
            };
            Failure::last_of(units.iter().filter_map(|unit| reload(unit).err()))?;
        }
        for Service { unit, needs_quorum, .. } in services {
            if *needs_quorum && is_replica && !serves(installation, given).await {
                // The other replicas may not have joined yet. A unit without `-o early`
                // repeats its start until they have.
                systemctl(&["enable", "--quiet", "--now", "--no-block", unit])?;
                say(format!("{unit} connects as soon as the ensemble serves"))?;
            } else {
                systemctl(&["enable", "--quiet", "--now", unit])?;
                say(format!("{unit} is running"))?;
            }
        }
        let is_new = self.mount.is_some() && !is_mounted;
        if !is_replica && (is_new || were_disconnected && serves(installation, given).await) {
            wait_for_mounts(installation, given.options.timeout).await
        } else {
            Ok(())
        }
    }

    /// Copies the backup of `--restore -` into a temporary file.
    fn read_piped_backup(&self) -> Result<Option<NamedTempFile>, Failure> {
        if self.restore.as_deref() != Some(Path::new("-")) {
            return Ok(None);
        }
        let copied = restore::copy_backup(io::stdin().lock()).map(Some);
        copied.map_err(|error| {
            Failure::failed(format!(
                "cannot copy the backup to a temporary file: {error} (set TMPDIR)"
            ))
        })
    }

    fn read_bundle(&self) -> Result<Bundle, Failure> {
        let mut bytes = Vec::new();
        let mut read = |input: &mut dyn Read| input.take(INPUT_LENGTH_MAX).read_to_end(&mut bytes);
        let mut name = self.bundle.display().to_string();
        let result = if name == "-" {
            if io::stdin().is_terminal() {
                print_message("paste the bundle, then press Enter and Ctrl-D");
            }
            name = "standard input".into();
            if self.restore.as_deref() == Some(Path::new("-")) {
                read(&mut first_bundle(io::stdin().lock()).as_slice())
            } else {
                read(&mut io::stdin())
            }
        } else {
            std::fs::File::open(&self.bundle).and_then(|mut file| read(&mut file))
        };
        result.map_err(|error| Failure::failed(format!("cannot read {name}: {error}")))?;
        Bundle::decode(&bytes).map_err(|reason| Failure::failed(format!("{name}: {reason}")))
    }

    fn check_name(&self, bundle: &Bundle) -> Result<(), Failure> {
        let name = &bundle.identity.name;
        // The files of a client can be moved, for example into a container.
        let is_portable = self.root.is_some() && bundle.server_id.is_none();
        let is_service = bundle.identity.role == Role::Service;
        if self.any_name || is_portable || is_service || machine::is_named(name) {
            return Ok(());
        }
        Err(Failure::failed(format!(
            "the bundle is for {name}, but this host is {} and has no address of that name (use \
             this host's bundle, or --any-name)",
            machine::own_name()
        )))
    }
}

impl Service {
    fn replica(installation: &Installation<'_>, owner: Option<User>) -> Service {
        let as_owner = owner.map(|user| format!("runuser -u {} -- ", user.name));
        let file = word(&installation.replica_file());
        let command = format!("{}znoded {file}", as_owner.unwrap_or_default());
        Service { unit: "znoded.service".into(), command, needs_quorum: false }
    }

    fn mount(
        installation: &Installation<'_>,
        instance: &str,
        mountpoint: &Path,
        options: &str,
    ) -> Service {
        let file = word(&installation.client_file());
        let options = shell_word(options);
        Service {
            unit: format!("znode-mount@{instance}.service"),
            command: format!("znode-mount -o {options} {file} {}", word(mountpoint)),
            needs_quorum: true,
        }
    }
}

/// Reloads a unit. Its error names the command, since a repeated `join` finds nothing changed.
fn reload(unit: &str) -> Result<(), Failure> {
    systemctl(&["try-reload-or-restart", unit]).map_err(|failure| {
        Failure::failed(format!(
            "{}; the bundle is installed (remove the cause that the unit's log names, and run \
             systemctl reload {})",
            failure.message(),
            shell_word(unit)
        ))
    })
}

/// Reads through the end line of a bundle, and leaves the rest of the input. A read error yields a
/// truncated bundle.
fn first_bundle(input: impl BufRead) -> Vec<u8> {
    let mut input = input.take(INPUT_LENGTH_MAX);
    let mut bytes = Vec::new();
    while !bytes.trim_ascii_end().ends_with(bundle::END.as_bytes())
        && input.read_until(b'\n', &mut bytes).is_ok_and(|length| length > 0)
    {}
    bytes
}

/// Fails unless the mounts connect to an ensemble that serves.
async fn wait_for_mounts(installation: &Installation<'_>, limit: Duration) -> Result<(), Failure> {
    let started = tokio::time::Instant::now();
    while let Some(mountpoint) = installation.disconnected_mounts().first() {
        if started.elapsed() > limit {
            return Err(Failure::failed(format!(
                "the mount on {mountpoint} does not connect: see its log (if the servers have a new \
                 tree, restore the backup with 'join --restore' on each replica, or accept that tree \
                 with 'systemctl restart {}')",
                shell_word(&format!("znode-mount@{}", unit_instance(mountpoint)))
            )));
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

fn say_installed(bundle: &Bundle, installation: &Installation<'_>) -> Result<(), Failure> {
    let (identity, etc) = (&bundle.identity, installation.etc.display());
    say(format!("installed the {} {} in {etc}", identity.role.name(), identity.name))
}

async fn warn_of_servers(bundle: &Bundle, installation: &Installation<'_>, given: &Given) {
    if let Err(failure) = check_servers(bundle, installation, given).await {
        print_message(&format!("warning: {}", failure.message()));
    }
}

fn word(path: &Path) -> String {
    shell_word(&path.to_string_lossy())
}

fn check_clock(bundle: &Bundle, now: i64) -> Result<(), Failure> {
    let validity = &bundle.identity.validity;
    if validity.contains(&now) {
        return Ok(());
    }
    let problem = if now < validity.start {
        format!("is not valid before {}", format_time(validity.start))
    } else {
        format!("expired at {}", format_time(validity.end))
    };
    Err(Failure::failed(format!(
        "the bundle {problem}, and this host's clock shows {} (set the clock, or run 'znode \
         ensemble renew')",
        format_time(now)
    )))
}

/// Finds out early what would otherwise only appear in a unit's log. A replica cannot expect its
/// ensemble to serve yet.
async fn check_servers(
    bundle: &Bundle,
    installation: &Installation<'_>,
    given: &Given,
) -> Result<(), Failure> {
    let servers = bundle.members.servers(bundle.client_port).servers;
    if let Some((host, _)) = servers.iter().find(|server| server.to_socket_addrs().is_err()) {
        return Err(Failure::failed(format!(
            "cannot resolve the replica {host} (add it to DNS or /etc/hosts)"
        )));
    }
    if bundle.server_id.is_some() {
        return Ok(());
    }
    // A new ensemble may still be electing its leader, so wait as long as a mount does.
    let mut given = Given { servers: given.servers.clone(), options: given.options.clone() };
    given.options.connect_timeout = given.options.timeout;
    let settings = given.only(&installation.client_file())?;
    settings.connector().with_session(async |_| Ok(())).await
}

async fn serves(installation: &Installation<'_>, given: &Given) -> bool {
    let Ok(settings) = given.only(&installation.client_file()) else { return false };
    settings.connector().with_session(async |_| Ok(())).await.is_ok()
}

fn print_commands(services: &[Service], outdates_mounts: bool) -> Result<(), Failure> {
    if outdates_mounts {
        say("running mounts get the new settings with 'znode-mount --take-over'")?;
    }
    if !services.is_empty() {
        say("to start it, run:")?;
    }
    services.iter().try_for_each(|service| say(format!("  {}", service.command)))
}
