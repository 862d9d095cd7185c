//! A listing that is too long to be answered at once shows each client what a short one does.

use znodefs::recipe::place::queue_of_file;
use znodefs::wire::role::rule::LOCKS_PATH;
use znodefs::wire::{Request, Response};
use znodefs::{Acl, ErrorCode, path};
use znodefs_tests::{Server, WireClient, Znoded};

use super::{sync, with_teams};

/// So many names of this length need more than the 1 MiB of a listing that is answered at once.
const PADDING: (usize, usize) = (67, 16_000);

/// The names without the padding, and whether the stat has the number of children.
type Listed = Result<(Vec<String>, bool), ErrorCode>;

/// Lists each directory for each client, with a stat and with a watch.
fn listings(clients: &mut [WireClient], directories: &[&str]) -> Vec<Listed> {
    let mut all = Vec::new();
    for client in clients {
        sync(client);
        for &path in directories {
            let requests = [
                Request::GetChildren2 { path, watch: false },
                Request::GetChildren { path, watch: true },
            ];
            all.extend(requests.map(|request| {
                let (mut names, is_counted) = match client.call(&request)? {
                    Response::Names(names) => (names, true),
                    Response::Children { names, stat } => (names, stat.num_children > 0),
                    other => panic!("{other:?}"),
                };
                names.retain(|name| name.len() < PADDING.1);
                names.sort();
                Ok((names, is_counted))
            }));
        }
    }
    all
}

fn pad(admin: &mut WireClient, directories: &[&str]) {
    for directory in directories {
        for number in 0..PADDING.0 {
            admin.create(
                &path::join(directory, &format!("{number:0length$}", length = PADDING.1)),
                None,
            );
        }
    }
}

#[test]
fn short_and_long_listings_agree_for_every_role() {
    let mut production = with_teams("");
    production.add_host("db1", "--group search");
    let mut admin = production.client();
    let files = ["/teams/billing/f", "/teams/search/f"];
    let queues = files.map(|file| queue_of_file(None, file));
    for path in ["/znodefs", LOCKS_PATH, files[0], files[1], &queues[0], &queues[1]] {
        admin.create(path, None);
    }
    let directories = [LOCKS_PATH, "/teams", "/teams/search"];
    let mut clients =
        ["billing", "search", "reader", "db1", "web1", "admin"].map(|it| production.client_of(it));

    let short = listings(&mut clients, &directories);
    let own_queue = Ok((vec![path::name(&queues[0]).to_owned()], false));
    assert_eq!(short[..2], [own_queue, Err(ErrorCode::NoAuth)], "the service billing");
    pad(&mut admin, &directories);
    assert_eq!(listings(&mut clients, &directories), short);
}

#[test]
fn short_and_long_listings_agree_without_roles() {
    let server = Znoded::start();
    let mut clients = [(); 2].map(|()| WireClient::connect(&server.address()));
    clients[0].call(&Request::Auth { scheme: "digest", credential: "ann:secret".into() }).unwrap();
    let private = Acl::parse_list("auth::cdrwa").unwrap();
    clients[0].create("/ann", None);
    clients[0].create("/ann/f", None);
    clients[0].call(&Request::SetAcl { path: "/ann", acl: private, version: -1 }).unwrap();

    let short = listings(&mut clients, &["/ann"]);
    assert_eq!(short[1..3], [Ok((vec!["f".to_owned()], true)), Err(ErrorCode::NoAuth)]);
    pad(&mut clients[0], &["/ann"]);
    assert_eq!(listings(&mut clients, &["/ann"]), short);
}
