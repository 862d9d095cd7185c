//! Scripts that wait at named steps, while a test takes their locks away.

use std::os::unix::fs::PermissionsExt;

use znodefs_tests::{Background, Directory, Mount, Server, World, wait_until};

use crate::SOON;

/// Two mounts of one tree. Scripts run on the first, and `step NAME` makes them wait for the test.
pub struct Stage {
    pub there: Mount,
    pub world: World,
    local: Directory,
}

impl Stage {
    pub fn new(server: &dyn Server) -> Stage {
        Stage::of(World::of(server, &[]), &server.address())
    }

    pub fn of(world: World, servers: &str) -> Stage {
        let local = Directory::new();
        let step = format!(
            "#!/bin/sh\ncd {}; touch at-$1; until [ -e after-$1 ] || ! [ -e {0} ]; do sleep 0.02; done",
            local.display()
        );
        std::fs::write(local.join("step"), step).unwrap();
        std::fs::set_permissions(local.join("step"), std::fs::Permissions::from_mode(0o755))
            .unwrap();
        Stage { there: Mount::of(servers, &[]), world, local }
    }

    /// Starts a script with a shell, or with a command that runs one.
    pub fn start(&self, shell: &str, script: &str) -> Background {
        let quoted = script.replace('\'', "'\\''");
        let local = self.local.display();
        let command =
            format!("export PATH={local}:$PATH LC_ALL=C; exec {shell} -c '{quoted}' 2>&1");
        Background::start(&self.world.mount, &command)
    }

    #[track_caller]
    pub fn reach(&self, step: &str) {
        wait_until(&format!("step {step}"), SOON, || {
            self.local.join(format!("at-{step}")).exists()
        });
    }

    pub fn pass(&self, step: &str) {
        std::fs::write(self.local.join(format!("after-{step}")), "").unwrap();
    }

    /// Waits for a step, runs a script on the other mount, and lets the first one go on when it has
    /// seen the changes.
    #[track_caller]
    pub fn at(&self, step: &str, script: &str) {
        self.reach(step);
        self.there.sh(&format!("set -e; sync -d .; {script}")).ok();
        self.world.sh("sync -d .").ok();
        self.pass(step);
    }

    /// Deletes the contender that holds the lock of a file in the root.
    #[track_caller]
    pub fn break_file_lock(&mut self, name: &str) {
        let losses = |mount: &mut Mount| mount.process().log_text().matches("lock lost").count();
        let before = losses(&mut self.world.mount);
        let mut client = self.world.client();
        let queue = format!("/znodefs/locks/%2F{name}");
        let contenders = client.children(&queue);
        let first =
            contenders.iter().min_by_key(|name| &name[name.len() - 10..]).expect("a holder");
        client.delete(&format!("{queue}/{first}")).unwrap();
        wait_until("the loss is noticed", SOON, || losses(&mut self.world.mount) > before);
    }

    /// Returns files as the other mount reads them.
    #[track_caller]
    pub fn read(&self, names: &str) -> String {
        self.there.sh(&format!("sync -d .; cat {names}")).ok()
    }
}

/// Waits for the end of a script, and returns the lines that it has printed itself, as `= LINE`.
#[track_caller]
pub fn results(mut script: Background) -> String {
    script.code();
    let output = script.process().log_text();
    println!("{output}");
    output.lines().filter_map(|line| line.strip_prefix("= ")).collect::<Vec<_>>().join(", ")
}

/// Defines `try WHAT COMMAND…`, which prints whether the command succeeds.
pub const TRY: &str =
    r#"try() { what=$1; shift; if "$@"; then echo "= $what"; else echo "= no $what"; fi; }; "#;
