//! Queries the servers, counts changes and reads the keyboard for the [`Dashboard`].

use std::collections::HashMap;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ratatui::crossterm::event::{self, Event, KeyCode, KeyEvent, KeyEventKind, KeyModifiers};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use znodefs_client::{Client, Delivery, Operations};
use znodefs_wire::AddWatchMode;
use znodefs_wire::filter::MARKER_PREFIX;

use super::TopCommand;
use super::dashboard::Dashboard;
use crate::cli::connector::{self, Connector, without_chroot};
use crate::cli::ensemble_status::EnsembleStatus;
use crate::cli::ensemble_status::census::{Census, ClientList};
use crate::cli::failure::Failure;
use crate::cli::supervise::signals::{Signals, die_of};

/// How often to look for new members, in refreshes.
const REFRESHES_PER_SEARCH: u64 = 30;

/// How long to wait at the end for a census under way, in order to close its sessions.
const CENSUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The greatest number of changed paths to count between two refreshes.
const COUNTED_PATHS_MAX: usize = 100_000;

/// The number of changes to each path since the last refresh.
type ChangeCounts = Arc<Mutex<HashMap<String, u64>>>;

fn lock_counts(changes: &Mutex<HashMap<String, u64>>) -> MutexGuard<'_, HashMap<String, u64>> {
    changes.lock().unwrap_or_else(PoisonError::into_inner)
}

impl TopCommand {
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        require_terminal()?;
        let servers = without_chroot(connector.servers);
        let connector = Connector { servers: &servers, ..*connector };
        let mut signals = Signals::catch()?;
        let mut ensemble = EnsembleStatus::default();
        let mut census = BackgroundCensus::new(Census::new(&connector)?);
        let changes = ChangeCounts::default();
        let mut watcher = None;
        let mut dashboard = Dashboard::default();
        let mut keys = read_keys();
        let mut refresh = tokio::time::interval(self.interval);
        refresh.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let started = Instant::now();
        let mut screen = ratatui::try_init()
            .map_err(|error| Failure::failed(format!("cannot use the terminal: {error}")))?;
        let mut refreshes = 0;
        let signal = loop {
            let redrawn = tokio::select! {
                key = keys.recv() => match key {
                    Some(KeyboardInput::Quit) | None => break None,
                    Some(KeyboardInput::Resized) => screen.draw(|frame| dashboard.draw(frame)).map(drop),
                },
                signal = signals.next_terminating() => break Some(signal),
                Some(clients) = census.result() => {
                    dashboard.clients = clients;
                    screen.draw(|frame| dashboard.draw(frame)).map(drop)
                }
                _ = refresh.tick() => {
                    let searches = refreshes % REFRESHES_PER_SEARCH == 0;
                    ensemble = query(&connector, &ensemble, searches).await;
                    if searches && watcher.is_none() && !self.no_changes {
                        watcher = watch_changes(&connector, &changes).await;
                    }
                    refreshes += 1;
                    let changed = std::mem::take(&mut *lock_counts(&changes));
                    let changed = watcher.is_some().then_some(changed);
                    dashboard.update(started.elapsed(), &ensemble, changed);
                    census.start_if_idle(&ensemble);
                    screen.draw(|frame| dashboard.draw(frame)).map(drop)
                }
            };
            if redrawn.is_err() {
                // The terminal is gone.
                break None;
            }
        };
        ratatui::restore();

        census.close().await;
        if let Some(client) = watcher {
            connector::close(&client).await;
        }
        Ok(signal.map_or(ExitCode::SUCCESS, die_of))
    }
}

fn require_terminal() -> Result<(), Failure> {
    if !std::io::stdout().is_terminal() || !std::io::stdin().is_terminal() {
        return Err(Failure::usage(
            "standard input and output must be a terminal (for scripts: znode ensemble status)",
        ));
    }
    Ok(())
}

/// Queries the `known` servers again or, if it `searches`, all present members.
async fn query(
    connector: &Connector<'_>,
    known: &EnsembleStatus,
    searches: bool,
) -> EnsembleStatus {
    if searches {
        EnsembleStatus::query(connector).await
    } else {
        known.query_again(connector.tls).await
    }
}

/// Takes the census in a task of its own. A server that refuses sessions delays it, which must not
/// stop the screen.
struct BackgroundCensus {
    running: JoinSet<(ClientList, Census)>,
    idle: Option<Census>,
}

impl BackgroundCensus {
    fn new(census: Census) -> BackgroundCensus {
        BackgroundCensus { running: JoinSet::new(), idle: Some(census) }
    }

    fn start_if_idle(&mut self, ensemble: &EnsembleStatus) {
        if let Some(mut census) = self.idle.take() {
            let ensemble = ensemble.clone();
            self.running.spawn(async move { (census.take(&ensemble).await, census) });
        }
    }

    /// Waits for the running census. Returns `None` at once if none runs. Cancel-safe.
    async fn result(&mut self) -> Option<ClientList> {
        let (clients, census) = self.running.join_next().await?.ok()?;
        self.idle = Some(census);
        Some(clients)
    }

    async fn close(self) {
        let last = timeout(CENSUS_TIMEOUT, self.running.join_all()).await.unwrap_or_default();
        for census in last.into_iter().map(|(_, census)| census).chain(self.idle) {
            census.close().await;
        }
    }
}

/// Counts all changes of the tree. Returns `None` if no server answers or supports the watch.
async fn watch_changes(connector: &Connector<'_>, changes: &ChangeCounts) -> Option<Client> {
    let counted = Arc::clone(changes);
    let sink = move |delivery: Delivery<'_>| {
        if let Delivery::Event(event) = delivery
            && !event.path.starts_with(MARKER_PREFIX)
        {
            let mut counted = lock_counts(&counted);
            if let Some(count) = counted.get_mut(&event.path) {
                *count += 1;
            } else if counted.len() < COUNTED_PATHS_MAX {
                counted.insert(event.path.clone(), 1);
            }
        }
    };
    let client = connector.open(sink, true).await.ok()?;
    match client.add_watch("/", AddWatchMode::PersistentRecursive).await {
        Ok(()) => Some(client),
        Err(_) => {
            connector::close(&client).await;
            None
        }
    }
}

enum KeyboardInput {
    Quit,
    Resized,
}

/// Reads the keyboard in a thread of its own, since reading blocks. The thread ends with the
/// process.
fn read_keys() -> mpsc::UnboundedReceiver<KeyboardInput> {
    let (sender, keys) = mpsc::unbounded_channel();
    std::thread::spawn(move || {
        while let Ok(event) = event::read() {
            let key = match event {
                Event::Key(key) if key.kind == KeyEventKind::Press && quits(&key) => {
                    KeyboardInput::Quit
                }
                Event::Resize(..) => KeyboardInput::Resized,
                _ => continue,
            };
            if sender.send(key).is_err() {
                return;
            }
        }
    });
    keys
}

fn quits(key: &KeyEvent) -> bool {
    let is_control_c =
        key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    is_control_c || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc)
}
