//! Configurations made of files, such as certificates, which are loaded again when the files
//! change. Keeps the current configuration if the new files are invalid.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use notify::{RecursiveMode, Watcher};
use parking_lot::RwLock;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::AbortHandle;
use tracing::{info, warn};

/// Time without changes after which the files are considered complete.
const DEBOUNCE: Duration = Duration::from_millis(300);
/// How long other files in the same directories may delay a reload by changing all the time.
const DELAY_MAX: Duration = Duration::from_secs(3);

/// The contents of the files, to ignore changes of other files in the same directories.
type FileContents = Vec<Option<Vec<u8>>>;

/// A configuration made of files.
pub(crate) struct Reloaded<T> {
    load: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    current: RwLock<Arc<T>>,
    /// Why the files as they are now are not in use.
    failure: RwLock<Option<String>>,
    watching: Option<AbortHandle>,
}

/// Files to watch.
pub(crate) struct Watched {
    pub paths: Vec<PathBuf>,
    /// Their contents, for messages.
    pub what: &'static str,
    /// The key that enables it.
    pub setting: &'static str,
}

impl<T: Send + Sync + 'static> Reloaded<T> {
    /// Loads the configuration, and again after each change of the watched files. Must be called
    /// inside a tokio runtime.
    pub(crate) fn new<E: Display>(
        watched: Option<Watched>,
        load: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Arc<Reloaded<T>>, E> {
        let current = RwLock::new(Arc::new(load()?));
        Ok(Arc::new_cyclic(|this| Reloaded {
            load: Box::new(move || load().map_err(|error| error.to_string())),
            current,
            failure: RwLock::default(),
            watching: watched.map(|watched| watch(watched, this.clone())),
        }))
    }

    /// Returns the configuration for new connections.
    pub(crate) fn current(&self) -> Arc<T> {
        Arc::clone(&self.current.read())
    }

    /// Loads the files again; keeps the current configuration if that fails.
    pub(crate) fn reload(&self) -> Result<(), String> {
        let loaded = (self.load)();
        *self.failure.write() = loaded.as_ref().err().cloned();
        *self.current.write() = Arc::new(loaded?);
        Ok(())
    }

    /// Returns why the last reload has failed, if it has.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.read().clone()
    }
}

impl<T> Drop for Reloaded<T> {
    fn drop(&mut self) {
        if let Some(watching) = &self.watching {
            watching.abort();
        }
    }
}

/// Watches the files until the task is aborted or `target` is dropped.
fn watch<T: Send + Sync + 'static>(watched: Watched, target: Weak<Reloaded<T>>) -> AbortHandle {
    let Watched { paths, what, setting } = watched;
    let (sender, events) = unbounded_channel();
    let watcher = notify::recommended_watcher(move |_event| {
        // Fails after the task has ended.
        let _ = sender.send(());
    });
    let watcher = watcher.and_then(|mut watcher| {
        for directory in directories(&paths) {
            watcher.watch(&directory, RecursiveMode::NonRecursive)?;
        }
        Ok(watcher)
    });
    let last = contents(&paths);
    tokio::spawn(async move {
        match watcher {
            Ok(watcher) => {
                reload_on(events, &target, (&paths, what), last).await;
                drop(watcher);
            }
            Err(error) => warn!(
                %setting, %error,
                "cannot watch the files with {what}; restart the replica after changing them"
            ),
        }
    })
    .abort_handle()
}

/// Returns the directories of the files and of their symbolic links' targets, since files are
/// usually replaced by a rename.
fn directories(paths: &[PathBuf]) -> BTreeSet<PathBuf> {
    let parent = |path: &Path| match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent.to_path_buf(),
        _ => PathBuf::from("."),
    };
    let targets = paths.iter().filter_map(|path| path.canonicalize().ok());
    paths.iter().map(|path| parent(path)).chain(targets.map(|path| parent(&path))).collect()
}

fn contents(paths: &[PathBuf]) -> FileContents {
    paths.iter().map(|path| znodefs_client::text_file::read(path).ok()).collect()
}

async fn reload_on<T: Send + Sync + 'static>(
    mut events: UnboundedReceiver<()>,
    target: &Weak<Reloaded<T>>,
    (paths, what): (&[PathBuf], &str),
    mut last: FileContents,
) {
    while events.recv().await.is_some() {
        let quiet = async {
            while let Ok(Some(())) = tokio::time::timeout(DEBOUNCE, events.recv()).await {}
        };
        // The contents decide, whether or not it became quiet.
        let _ = tokio::time::timeout(DELAY_MAX, quiet).await;
        let now = contents(paths);
        if now == last {
            continue;
        }
        last = now;
        let Some(target) = target.upgrade() else { return };
        match target.reload() {
            Ok(()) => info!("reloaded {what} for new connections"),
            Err(error) => warn!(%error, "cannot reload {what}, keeping the current ones"),
        }
    }
}
