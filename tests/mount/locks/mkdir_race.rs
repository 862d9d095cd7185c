//! The `mkdir` of uutils takes `EEXIST` for success if the name is then a directory.

use std::time::Duration;

use znodefs_tests::{Feature, Mount, Proxy, Server, Znoded};

use crate::areas::CREATE_AREA;

/// Two processes on each of two hosts run `$MKDIR $NAME` at once, while others look at the directory.
/// Prints the number of winners in each round.
const RACE: &str = r#"for n in 1 2 3 4; do
    name=${NAME/N/$n}
    for host in $A $B $A $B; do
        { $MKDIR $host/$name && echo won; } 2> /dev/null &
        until [ -d $host/${name%@*} ]; do sleep 0.005; done &
    done | wc -l
done | xargs"#;

#[test]
fn mkdir_has_one_winner_and_mkdir_with_parents_no_loser() {
    let server = Znoded::start();
    let link = Proxy::of(&server.address());
    let shared = if Feature::Root.is_available() { "allow_other" } else { "rw" };
    let [here, there] = ["rw", shared].map(|option| Mount::of(link.address(), &["-o", option]));
    here.sh(CREATE_AREA).ok();
    there.sh("sync -d .").ok();
    link.delay(Duration::from_millis(20));
    let shell = here.shell().variable("A", here.display()).variable("B", there.display());
    let race = |mkdir, name| shell.clone().variable("MKDIR", mkdir).variable("NAME", name).sh(RACE);
    for name in ["plainN", "aN@eph", "bN@eph,container", "cN@ttl=1h", "run/N"] {
        assert_eq!(race("coreutils mkdir", name).ok(), "1 1 1 1\n", "{name}");
    }
    for (mkdir, name) in [("coreutils mkdir -p", "dN/below"), ("mkdir -p", "eN/below")] {
        assert_eq!(race(mkdir, name).ok(), "4 4 4 4\n", "{mkdir}");
    }
}
