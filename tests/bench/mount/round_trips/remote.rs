//! Changes by another client, which are much faster than a mount can make them.

use anyhow::{Result, ensure};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::WireClient;

/// The number of pending requests.
const WINDOW: usize = 500;

/// Changes of the files in `/burst`.
#[derive(Clone, Copy)]
pub enum Burst {
    Creations,
    Renames,
    /// Leaves the directory empty.
    Deletions,
}

impl Burst {
    pub fn send(self, client: &mut WireClient) -> Result<()> {
        let paths = |stem, count| (0..count).map(move |number| format!("/burst/{stem}{number}"));
        match self {
            Burst::Creations => {
                create_all(client, &Vec::from_iter(paths("new", 10_000).map(|path| (path, true))))
            }
            Burst::Renames => {
                let pairs: Vec<_> = paths("new", 1000).zip(paths("moved", 1000)).collect();
                let renames = pairs.iter().map(|(from, to)| vec![create(to, true), delete(from)]);
                send_all(client, renames.map(Request::Multi).collect())
            }
            Burst::Deletions => {
                let names = client.children("/burst");
                let paths: Vec<_> = names.iter().map(|name| format!("/burst/{name}")).collect();
                send_all(client, paths.iter().map(|path| delete(path)).collect())
            }
        }
    }
}

/// Creates znodes, given as paths with whether they are files.
pub fn create_all(client: &mut WireClient, znodes: &[(String, bool)]) -> Result<()> {
    send_all(client, znodes.iter().map(|(path, is_file)| create(path, *is_file)).collect())
}

fn create(path: &str, is_file: bool) -> Request<'_> {
    let data = is_file.then(|| "x\n".into());
    Request::Create(CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0))
}

fn delete(path: &str) -> Request<'_> {
    Request::Delete { path, version: -1 }
}

fn send_all(client: &mut WireClient, requests: Vec<Request<'_>>) -> Result<()> {
    for window in requests.chunks(WINDOW) {
        for (request, answer) in window.iter().zip(client.try_call_all(window)?) {
            ensure!(answer.is_ok(), "{request:?}: {answer:?}");
        }
    }
    Ok(())
}
