//! The backends of mount tests: `znoded`, the embedded replica, and Debian's ZooKeeper.

use std::path::PathBuf;

use crate::mount::Mount;
use crate::restarts::settle;
use crate::server::{Server, Znoded};
use crate::zookeeper::DebianZooKeeper;
use crate::{Directory, Production, Ran, WireClient};

/// The server of a test's tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// A `znoded` process.
    Znoded,
    /// The embedded replica of `znode-mount`.
    Embedded,
    /// Debian's ZooKeeper.
    ZooKeeper,
    /// A [`Production`].
    Production,
}

/// A server with a mounted tree.
pub struct World {
    /// The mount. Declared first, so that it ends before its server.
    pub mount: Mount,
    /// `HOST:PORT` of the server, or a comma-separated list for an ensemble.
    pub address: String,
    /// `None` for a server of the test's own.
    pub backend: Option<Backend>,
    server: Option<Box<dyn Server>>,
    _data: Option<Directory>,
}

impl World {
    /// Starts a server with an empty tree and mounts it.
    pub fn new(backend: Backend) -> World {
        World::with_options(backend, &[])
    }

    /// Like [`World::new`], with more arguments for `znode-mount`.
    pub fn with_options(backend: Backend, arguments: &[&str]) -> World {
        let server: Box<dyn Server> = match backend {
            Backend::Znoded => Box::new(Znoded::start()),
            Backend::ZooKeeper => Box::new(DebianZooKeeper::start()),
            Backend::Production => Box::new(Production::start()),
            Backend::Embedded => {
                let data = Directory::new();
                let (mount, address) = Mount::embedded(&data, arguments);
                return World {
                    mount,
                    address,
                    backend: Some(backend),
                    server: None,
                    _data: Some(data),
                };
            }
        };
        let world = World::of(&*server, arguments);
        World { backend: Some(backend), server: Some(server), ..world }
    }

    /// Mounts the tree of an existing server.
    pub fn of(server: &dyn Server, arguments: &[&str]) -> World {
        let address = server.address();
        let mount = server.mount(arguments);
        World { mount, address, backend: None, server: None, _data: None }
    }

    /// Mounts the same tree again, as another machine would.
    pub fn mount_again(&self, arguments: &[&str]) -> Mount {
        match &self.server {
            Some(server) => server.mount(arguments),
            None => Mount::of(&self.address, arguments),
        }
    }

    /// Runs a bash script in the root of the mount.
    #[track_caller]
    pub fn sh(&self, script: &str) -> Ran {
        self.mount.sh(script)
    }

    /// Returns a path inside the mount.
    pub fn path(&self, name: &str) -> PathBuf {
        settle(&self.address);
        self.mount.join(name)
    }

    /// Returns a client that is independent of the mount.
    pub fn client(&self) -> WireClient {
        WireClient::connect(&self.address)
    }
}

/// Turns these functions of a [`World`] into tests on every backend, and on an ensemble whose
/// members are restarted. `steady;` before the list, here and below, leaves out the restarts.
#[macro_export]
macro_rules! on_every_backend {
    (steady; $($name:ident),* $(,)?) => {
        mod znoded {
            $(#[test] fn $name() { super::$name(&$crate::World::new($crate::Backend::Znoded)); })*
        }
        mod embedded {
            $(#[test] fn $name() { super::$name(&$crate::World::new($crate::Backend::Embedded)); })*
        }
        mod zookeeper {
            $(#[test] fn $name() { super::$name(&$crate::World::new($crate::Backend::ZooKeeper)); })*
        }
    };
    ($($name:ident),* $(,)?) => {
        $crate::on_every_backend![steady; $($name),*];
        $crate::on_restarts![|server| &$crate::World::of(server, &[]); $($name),*];
    };
}

/// Turns these functions of a [`Server`] into tests on `znoded` and on Debian's ZooKeeper, which
/// verifies their expectations, and on an ensemble whose members are restarted.
#[macro_export]
macro_rules! on_every_server {
    (steady; $($name:ident),* $(,)?) => {
        mod znoded {
            $(#[test] fn $name() { super::$name(&mut $crate::Znoded::start()); })*
        }
        mod zookeeper {
            $(#[test] fn $name() { super::$name(&mut $crate::DebianZooKeeper::start()); })*
        }
    };
    ($($name:ident),* $(,)?) => {
        $crate::on_every_server![steady; $($name),*];
        $crate::on_restarts![$($name),*];
    };
}

/// Turns these functions of a [`Server`], or of a type created from one, into tests on `znoded` and
/// on an ensemble whose members are restarted.
#[macro_export]
macro_rules! on_znoded {
    ($($name:ident),* $(,)?) => {
        $crate::on_znoded![|server| server; $($name),*];
    };
    (steady; |$server:ident| $world:expr; $($name:ident),* $(,)?) => {
        mod znoded {
            $(#[test] fn $name() {
                let $server: &mut dyn $crate::Server = &mut $crate::Znoded::start();
                super::$name($world);
            })*
        }
    };
    (|$server:ident| $world:expr; $($name:ident),* $(,)?) => {
        $crate::on_znoded![steady; |$server| $world; $($name),*];
        $crate::on_restarts![|$server| $world; $($name),*];
    };
}

/// Turns these functions of a [`World`], or of a type created from a [`Production`], into tests.
#[macro_export]
macro_rules! in_production {
    ($($name:ident),* $(,)?) => {
        mod production {
            $(#[test] fn $name() { super::$name(&$crate::World::new($crate::Backend::Production)); })*
        }
    };
    (|$server:ident| $world:expr; $($name:ident),* $(,)?) => {
        mod production {
            $(#[test] fn $name() {
                let $server = &mut $crate::Production::start();
                super::$name($world);
            })*
        }
    };
}

/// Creates one test that runs the first and last of these functions on an ensemble whose members are
/// restarted. `scripts/campaigns/restarts` makes it run all of them.
#[macro_export]
macro_rules! on_restarts {
    ($($name:ident),* $(,)?) => {
        $crate::on_restarts![|server| server; $($name),*];
    };
    (|$server:ident| $world:expr; $($name:ident),* $(,)?) => {
        mod restarts {
            #[test]
            fn a_sample_passes_while_members_are_restarted() {
                $crate::restarts::pass(module_path!(), &[
                    $($crate::restarts::Case {
                        name: stringify!($name),
                        body: |$server| super::$name($world),
                    }),*
                ]);
            }
        }
    };
}
