//! A file that one mount has open and watches, while another publishes new ones under its name.

use super::FLEET;
use crate::mount::World;
use crate::mount::history::Node;
use crate::mount::kernel::FileEvent;
use crate::mount::programs::{Mount, caller};
use crate::mount::watches::Filtering;

/// Long enough for all events and their replays.
const DELIVERY_US: u64 = 5_000_000;

/// The length of each value is its mode.
const MODES: [u16; 3] = [0o644, 0o644, 0o600];

fn value(letter: char, mode: u16) -> String {
    letter.to_string().repeat(mode.into())
}

impl World {
    pub async fn hold_replaced_file(&self, here: &Mount, there: &Mount) -> Option<()> {
        if self.filtering == Filtering::NoneWithoutZxids {
            return None;
        }
        let (machine, holder, path) = (&here.machine, caller(3200), &format!("{FLEET}/published"));
        let old = value('a', MODES[0]);
        there.machine.write(caller(3201), path, &old).await.ok()?;
        self.clock.sleep_us(DELIVERY_US).await;
        let mut closes = machine.watch_file(holder, path, FileEvent::CloseWrite).await.ok()?;
        let reader = machine.open(holder, path, libc::O_RDONLY).await.ok()?;
        // The guide: where servers prove no rename, a write-only descriptor gets the new file.
        let access = if self.filtering == Filtering::Some { libc::O_RDWR } else { libc::O_WRONLY };
        let log = machine.open(holder, path, access | libc::O_APPEND).await.ok()?;
        let violate = |detail: &str| {
            self.violate(
                "a replaced file is a new file",
                format!("mount {} {detail}", here.number),
            );
        };
        for letter in 'b'..='d' {
            let mode = self.random.pick(&MODES);
            let new = value(letter, mode);
            let publish = async {
                self.publish(there, path, &new, mode).await?;
                // Whether or not these fail, the new file must not get the line.
                let _ = machine.append(holder, &log, "line").await.and(machine.fsync(&log).await);
                Some(())
            };
            tokio::join!(biased; publish, self.compare_modes(here, path)).0?;
            self.clock.sleep_us(DELIVERY_US).await;
            let held = machine.read_all(holder, &reader).await;
            if !held.is_ok_and(|held| held.starts_with(old.as_bytes())) {
                violate("has taken the old file from a reader");
            }
            if self.ensemble.history.last(path) != Node::File(new.clone()) {
                violate("has written into the new file");
            }
            if !machine.read(caller(3202), path).await.is_ok_and(|found| found.content == new) {
                violate("does not show the new file");
            }
            if std::iter::from_fn(|| closes.try_recv().ok()).count() == 0 {
                violate("has not reported the new file to a watcher of the old one");
            }
            machine.shrink();
        }
        machine.close(holder, reader).await;
        machine.close(holder, log).await;
        Some(())
    }

    async fn publish(&self, mount: &Mount, path: &str, value: &str, mode: u16) -> Option<()> {
        let (machine, caller, next) = (&mount.machine, caller(3201), &format!("{path}.next"));
        machine.write(caller, next, value).await.ok()?;
        machine.chmod(caller, next, mode.into()).await.ok()?;
        let renamed = machine.rename(caller, next, path).await;
        self.note(mount.number, || format!("publishes {path} with mode {mode:o}: {renamed:?}"));
        renamed.ok()
    }

    async fn compare_modes(&self, mount: &Mount, path: &str) {
        for _ in 0..20 {
            self.clock.sleep_us(self.random.around(500)).await;
            let Ok(found) = mount.machine.stat(caller(3203), path).await else { continue };
            if MODES.iter().any(|mode| found.size == u64::from(*mode) && found.perm != *mode) {
                let detail = format!("mount {} shows {found:?}", mount.number);
                self.violate("new data never has old permissions", detail);
            }
        }
    }
}
