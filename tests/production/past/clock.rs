//! What happens to the past when time passes.

use znodefs_tests::{Directory, Ensemble, WireClient, binary};

use super::{SUPERUSER, as_user, now};

/// One replica without roles, whose clock is behind by an offset such as `-2d`.
pub struct LateReplica {
    pub ensemble: Ensemble,
    directory: Directory,
}

impl LateReplica {
    pub fn start(offset: &str, settings: &str) -> LateReplica {
        let ensemble = Ensemble::configure(1, 0, &format!("{SUPERUSER}{settings}"));
        let mut replica = LateReplica { ensemble, directory: Directory::new() };
        replica.set_offset(offset);
        let script = format!(
            "FAKETIME_TIMESTAMP_FILE='{}' FAKETIME_NO_CACHE=1 FAKETIME_DONT_FAKE_MONOTONIC=1 \
             LD_PRELOAD=$(echo /usr/lib/*/faketime/libfaketimeMT.so.1) exec '{}' \"$@\"",
            replica.directory.join("offset").display(),
            binary("znoded").display()
        );
        let arguments = ["-c", &script, "znoded"].map(str::to_string).to_vec();
        replica.ensemble.set_program("sh".into(), arguments);
        replica.ensemble.start_all();
        // A killed process leaves these, and `faketime` fails if it later gets the same PID.
        let pid = replica.ensemble.process(1).pid();
        for name in ["faketime_shm", "sem.faketime_sem"] {
            let _ = std::fs::remove_file(format!("/dev/shm/{name}_{pid}"));
        }
        replica
    }

    pub fn set_offset(&self, offset: &str) {
        std::fs::write(self.directory.join("next"), offset).unwrap();
        std::fs::rename(self.directory.join("next"), self.directory.join("offset")).unwrap();
    }
}

#[test]
fn only_superusers_and_the_owner_see_further_back_than_the_retention() {
    for (settings, ann_sees_all) in [
        ("", false),
        ("autopurge.purgeInterval=0\n", false),
        ("history.superusersOnly=false\n", false),
        ("history.retainHours=2400\n", true),
        ("clientPortAddress=127.0.0.1\nclientPortOwnerOnly=true\n", true),
    ] {
        let replica = LateReplica::start("-90d", settings);
        let address = replica.ensemble.address(1);
        let store_and_delete = |value: &str| {
            as_user(&address, "ann", &format!("znode create --acl auth::cdrwa /pw {value}")).ok();
            let then = now(&mut WireClient::connect(&address));
            as_user(&address, "ann", "znode rm /pw").ok();
            then
        };
        let long_ago = store_and_delete("hunter2");
        replica.set_offset("-23h");
        let yesterday = store_and_delete("recent");
        replica.set_offset("+0");

        for (user, sees_all) in [("ann", ann_sees_all), ("super", true)] {
            let listed = as_user(&address, user, "znode history --diff /pw").ok();
            assert!(listed.contains("recent"), "{settings}: {listed}");
            assert_eq!(listed.contains("hunter2"), sees_all, "{user}, {settings}: {listed}");
            let get = |zxid| as_user(&address, user, &format!("znode get --at {zxid} /pw"));
            assert_eq!(get(yesterday).ok(), "recent");
            if sees_all {
                assert_eq!(get(long_ago).ok(), "hunter2");
            } else {
                get(long_ago).says_only(1, &["history.retainHours"]);
            }
        }
    }
}
