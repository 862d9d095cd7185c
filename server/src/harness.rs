//! The parts of a replica that the simulator, the fuzz targets and other tests run on their own,
//! with a simulated network, clock and disk. Built only with the feature `harness`.

pub use crate::base::clock::{Clock, ManualClock};
pub use crate::base::environment::Environment;
pub use crate::ensemble::log_read::LogReading;
pub use crate::ensemble::member_io::{MemberIo, Peers};
pub use crate::ensemble::snapshot_transfer::{NextMessage, SnapshotTransfer};
pub use crate::ensemble::storage_backend::Workers;
pub use crate::ensemble::{Driver, RecoveredMember};
pub use crate::error::FatalError;
pub use crate::link::backlog::Backlog;
pub use crate::link::handshake::Hello;
pub use crate::link::message::encoding::PacketRecord;
pub use crate::link::message::{ElectionMessage, LeaseMessage, Message, Renewal};
pub use crate::link::quorum_port::PortEvent;
pub use crate::link::{LinkEvent, Plane};
pub use crate::net::client_connection::{ClientConnection, WaitReason};
pub use crate::persistence::disk::memory::{Fault, MemoryDisk};
pub use crate::persistence::disk::{DiskFile, DiskOperation};
pub use crate::persistence::file_header::{FileHeader, FileKind};
pub use crate::persistence::log::thread::{LogThread, LogWorker};
pub use crate::persistence::{
    Disk, DiskError, Disks, EnsembleId, FileDisk, Storage, StorageOptions, StorageParts,
};
pub use crate::replica::snapshot_task::SnapshotTask;
pub use crate::replica::{Effects, Now, Replica, ReplicaParts};
pub use crate::shared::SharedState;
pub use crate::shared::connection::Phase;
pub use crate::shared::core_event::{CoreEvent, MemberEvent};
pub use crate::shared::database::Database;
pub use crate::tools::SimulatedBackup;

/// Starting a member.
pub mod ensemble {
    pub use crate::ensemble::{assemble, recover, show_server_lines};
}

/// Ending a client's connection.
pub mod client_connection {
    pub use crate::net::client_connection::forget;
}

/// Keys without TLS.
pub mod keys {
    use znodefs_wire::role::revocation::Revocable;

    use super::Database;
    use crate::shared::connection::Connection;

    /// Makes a replica follow the revocations in its tree, as `ssl.roles` does.
    pub fn follow_revocations(database: &Database) {
        database.revoked.get_or_init(Default::default);
        database.copy_revoked_keys(None);
    }

    /// Returns whether a handshake with this key fails.
    pub fn is_revoked(database: &Database, key_id: &str) -> bool {
        database.revoked.get().is_some_and(|revoked| revoked.contains(&key(key_id)))
    }

    /// Completes the handshake of a connection with this key.
    pub fn present(connection: &Connection, key_id: &str) {
        connection.outbox().key = Some(key(key_id));
    }

    fn key(key_id: &str) -> Revocable {
        Revocable::new(key_id.into(), String::new(), 0)
    }
}

/// Reading the files of Apache ZooKeeper.
pub mod zookeeper {
    pub use crate::tools::read_zookeeper_directory;
}

/// Frames between replicas.
pub mod frame {
    pub use crate::link::frame::{HEADER_LENGTH, put_frame};
}

/// Reading configurations.
pub mod config {
    pub use znodefs_common::properties;

    pub use crate::config::keys;
}

/// Reading the users of SASL.
pub mod sasl {
    pub use crate::security::sasl::server_login;
}
