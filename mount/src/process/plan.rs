//! Checks the command line against the system before anything is changed: resolves paths and reads
//! credentials. After this, a mount only fails if the system changes or no server answers.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::stat::{Mode, umask};
use nix::unistd::{AccessFlags, access};
use znodefs_client::credential::Credential;
use znodefs_client::tls::{ClientTls, role_of};
use znodefs_common::connection::{IdentityFiles, MOUNT_CERTIFICATE_FILE, SettingError};
use znodefs_common::program::log::{self, LogTarget, open_log_file};
use znodefs_common::program::mount_table::MountEntry;
use znodefs_wire::role::{self, Role};

use super::cli::{Access, Invocation, MountSource};
use crate::caller::process::Proc;
use crate::kernel::system::SystemTimer;
use crate::ops::Filesystem;
use crate::options::MountOptions;
use crate::process::kernel_mount::{MountIdentity, MountRequest};
use crate::process::mountpoint::{self, MountpointError};
use crate::tree::Service;

/// A mount whose local prerequisites are met.
#[derive(Debug)]
pub(crate) struct MountPlan {
    /// The command line with absolute paths and a canonical mountpoint.
    pub invocation: Invocation,
    pub credentials: Vec<Credential>,
    /// TLS to the servers; `None` without it.
    pub tls: Option<ClientTls>,
    pub log: LogTarget,
    /// The mount to take over.
    pub live_mount: Option<MountEntry>,
}

/// Why a mount is not attempted. The messages include the fix.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error(transparent)]
    Mountpoint(#[from] MountpointError),
    #[error(transparent)]
    Identity(#[from] SettingError),
    #[error("tls_ca cannot be used with --embedded: remove it")]
    EmbeddedTls,
    #[error(
        "allow_other would give all users the superuser's access of {}: repeat 'znode ensemble join' \
         on this host, which adds a certificate for mounts, or name a writer's in tls_cert=",
        .0.display()
    )]
    SharedSuperuser(PathBuf),
    #[error("{what} {}: {error}", path.display())]
    Unwritable { what: &'static str, path: PathBuf, error: io::Error },
    /// The log, pid file or data directory is inside the mountpoint. The mount would hide it, and
    /// deadlock when accessing it.
    #[error(
        "{what} {} is inside the mountpoint: choose another location",
        path.display()
    )]
    InsideMountpoint { what: &'static str, path: PathBuf },
    #[error("data directory {}: {reason}", path.display())]
    DataDirectory { path: PathBuf, reason: String },
}

impl MountPlan {
    /// Checks the command line against the system. The only side effect is the creation of the log
    /// file.
    pub(crate) fn new(mut invocation: Invocation) -> Result<MountPlan, PlanError> {
        let live_mount = resolve_mountpoint(&mut invocation)?;

        let check_outside = |what: &'static str, path: &Path| {
            if is_inside_directory(path, &invocation.mountpoint) {
                return Err(PlanError::InsideMountpoint { what, path: path.to_owned() });
            }
            Ok(())
        };
        if let MountSource::Embedded { directory, .. } = &mut invocation.source {
            *directory = absolute(directory);
            check_outside("data directory", directory)?;
            check_data_directory(directory)?;
        }
        if let Some(path) = &mut invocation.pid_file {
            *path = absolute(path);
            check_outside("pid file", path)?;
            let parent = path.parent().unwrap_or(Path::new("/"));
            access(parent, AccessFlags::W_OK).map_err(|error| PlanError::Unwritable {
                what: "pid file",
                path: path.clone(),
                error: error.into(),
            })?;
        }
        // The umask can only be read by setting it, so no other thread may run.
        let own_umask = umask(Mode::empty());
        umask(own_umask);
        invocation.options.mount.default_umask = own_umask.bits() as u16;
        let log = match &invocation.options.log_file {
            Some(path) => {
                let path = absolute(path);
                check_outside("log file", &path)?;
                let unwritable = |error| {
                    let path = path.clone();
                    PlanError::Unwritable { what: "log file", path, error }
                };
                drop(open_log_file(&path).map_err(unwritable)?);
                LogTarget::File(path)
            }
            None if invocation.foreground => LogTarget::StandardError,
            None => LogTarget::Syslog,
        };
        let identity = &invocation.options.identity;
        let credentials = identity.read_credentials()?;
        if identity.tls_ca.is_some() && matches!(invocation.source, MountSource::Embedded { .. }) {
            return Err(PlanError::EmbeddedTls);
        }
        // Certificates are loaded again later, from another working directory.
        let mut tls = identity.absolute().load_tls()?;
        if invocation.options.access == Access::Everyone && is_superuser(tls.as_ref()) {
            tls = Some(for_all_users(identity.absolute())?);
        }
        Ok(MountPlan { invocation, credentials, tls, log, live_mount })
    }

    /// Logs a warning during the start, and shows it to the user whose mount command is waiting.
    pub(crate) fn warn(&self, warning: &str) {
        tracing::warn!("{warning}");
        if !self.invocation.foreground {
            log::message(format_args!("{}: warning: {warning}", self.invocation.program));
        }
    }

    /// Returns the file system with all options of the command line, for a start and a take-over.
    pub(crate) fn filesystem(
        &self,
        service: Arc<dyn Service>,
        clock: SystemTimer,
        mount: MountIdentity,
    ) -> Filesystem {
        let processes = Arc::new(Proc::default());
        let filesystem = Filesystem::new(service, self.mount_options(), Arc::new(clock), processes);
        filesystem.locks.device.get_or_init(|| mount.device_number());
        filesystem
    }

    fn identities(&self) -> Vec<(String, String)> {
        znodefs_common::connection::identities(&self.credentials, self.tls.as_ref())
    }

    pub(crate) fn has_role(&self) -> bool {
        self.identities().iter().any(|(scheme, _)| scheme == role::SCHEME)
    }

    pub(crate) fn mount_options(&self) -> MountOptions {
        let options = &self.invocation.options;
        MountOptions {
            allow_other: options.access == Access::Everyone,
            allow_root: options.access == Access::OwnerAndRoot,
            identities: self.identities(),
            certificate_subject: self.tls.as_ref().and_then(ClientTls::subject),
            ..options.mount.clone()
        }
    }

    /// Returns the parameters of the kernel mount. `servers` is the source shown in /proc/mounts
    /// unless `fsname=` is given.
    pub(crate) fn mount_request(&self, servers: &str) -> MountRequest {
        let options = &self.invocation.options;
        MountRequest {
            mountpoint: self.invocation.mountpoint.clone(),
            fsname: options.fsname.clone().unwrap_or_else(|| servers.to_owned()),
            subtype: options.subtype().into(),
            access: options.access,
            no_exec: options.no_exec,
            contexts: options.contexts.clone(),
        }
    }
}

/// Checks the mountpoint and makes it canonical. Returns the mount to take over.
fn resolve_mountpoint(invocation: &mut Invocation) -> Result<Option<MountEntry>, MountpointError> {
    let Invocation { mountpoint: written, options, take_over, .. } = &*invocation;
    let trusted = mountpoint::trusted_path(written, options)?;
    let live_mount = if *take_over { mountpoint::live_mount(written, options) } else { None };
    let canonical = match &live_mount {
        Some(live) => live.mountpoint.clone(),
        None => {
            mountpoint::check_system(options.access)?;
            mountpoint::check_mountpoint(written, options)?
        }
    };
    if let Some(path) = trusted.filter(|trusted| *trusted != canonical) {
        let error = io::Error::other("its path has changed during the start");
        return Err(MountpointError::Unreadable { path, error });
    }
    invocation.mountpoint = canonical;
    Ok(live_mount)
}

fn is_superuser(tls: Option<&ClientTls>) -> bool {
    let certificate = tls.and_then(|tls| tls.certificates().first().and_then(role_of));
    certificate.is_some_and(Role::is_superuser)
}

/// Replaces a superuser's certificate by the writer's one that `znode ensemble join` has put beside
/// it. No rule binds a superuser, so all local users would read every group's secrets.
fn for_all_users(mut identity: IdentityFiles) -> Result<ClientTls, PlanError> {
    let own = identity.tls_cert.take().unwrap_or_default();
    identity.tls_cert = Some(own.with_file_name(MOUNT_CERTIFICATE_FILE));
    identity.tls_key.get_or_insert_with(|| own.clone());
    let tls = identity.load_tls().ok().flatten();
    tls.filter(|tls| !is_superuser(Some(tls))).ok_or(PlanError::SharedSuperuser(own))
}

/// Makes a path absolute, since the process changes its working directory later.
fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

/// Returns whether `path`, which need not exist, is in the canonical `directory`.
fn is_inside_directory(path: &Path, directory: &Path) -> bool {
    let existing = path.ancestors().find_map(|ancestor| {
        let rest = path.strip_prefix(ancestor).ok()?;
        Some(fs::canonicalize(ancestor).ok()?.join(rest))
    });
    existing.is_some_and(|path| path.starts_with(directory))
}

fn check_data_directory(path: &Path) -> Result<(), PlanError> {
    let refused = |reason: String| PlanError::DataDirectory { path: path.to_owned(), reason };
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(refused(error.to_string())),
        Ok(metadata) if !metadata.is_dir() => {
            return Err(refused(String::from("not a directory")));
        }
        Ok(_) => {}
    }
    let wanted = AccessFlags::R_OK | AccessFlags::W_OK | AccessFlags::X_OK;
    access(path, wanted).map_err(|error| {
        refused(format!("{}: use a directory that you can read and write", error.desc()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_inside_the_mountpoint_are_recognized_through_links() {
        let directory = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(directory.path()).unwrap();
        fs::create_dir(root.join("mnt")).unwrap();
        std::os::unix::fs::symlink(root.join("mnt"), root.join("link")).unwrap();
        assert!(is_inside_directory(&root.join("mnt/data/new"), &root.join("mnt")));
        assert!(is_inside_directory(&root.join("link/data"), &root.join("mnt")));
        assert!(!is_inside_directory(&root.join("mnt2/data"), &root.join("mnt")));
    }
}
