//! Times `znode import` and `znode export` beside a client that only sends the same requests, in
//! alternating rounds: `scripts/bench subtrees`.

use std::fs::File;
use std::process::Command;
use std::time::Instant;

use anyhow::{Result, ensure};
use bytes::Bytes;
use znodefs::client::{Client, ClientOptions, Operations};
use znodefs::wire::Request;
use znodefs::wire::request::CreateRequest;
use znodefs::{Acl, CreateMode};
use znodefs_tests::{Directory, Server, Spread, Znoded, binary};

const ROUNDS: usize = 5;
const DIRECTORIES: usize = 1000;
const FILES: usize = 100;
const DATA: &[u8] = &[b'x'; 100];

/// The znodes in a transaction, and those that are read at once: about as many as with `znode`.
const BATCH: usize = 400;

#[tokio::main(flavor = "current_thread")]
pub async fn run() -> Result<()> {
    let directory = Directory::new();
    let text = directory.join("exported");
    let (znodes, mut rounds) = (znodes("/client"), Vec::new());
    for _ in 0..ROUNDS {
        let server = Znoded::start();
        let client = Client::connect(&server.address().parse()?, ClientOptions::default()).await?;
        let znode = async |arguments: &[&str], stdin: File, stdout: File| {
            let mut command = Command::new(binary("znode"));
            command.args(["--servers", &server.address()]).args(arguments);
            let status = command.stdin(stdin).stdout(stdout).status()?;
            ensure!(status.success(), "znode {arguments:?} failed: {status}");
            Ok(())
        };
        let null = || File::options().read(true).write(true).open("/dev/null");
        let created = seconds(create(&client, &znodes)).await?;
        let read = seconds(read(&client, &znodes)).await?;
        let export = seconds(znode(&["export", "/client"], null()?, File::create(&text)?)).await?;
        let import = seconds(znode(&["import", "/copy"], File::open(&text)?, null()?)).await?;
        rounds.push([export, read, import, created]);
    }
    println!("Seconds for {} znodes: median and range of {ROUNDS} rounds", znodes.len());
    for (name, column) in [("export", 0), ("import", 2)] {
        let spread = |column: usize| Spread::of(rounds.iter().map(|round| round[column]));
        let (znode, client) = (spread(column), spread(column + 1));
        println!("{name} {znode:.2}, client {client:.2}: {:.2}×", znode.median / client.median);
    }
    Ok(())
}

#[allow(clippy::disallowed_methods, reason = "a benchmark measures time")]
async fn seconds(work: impl Future<Output = Result<()>>) -> Result<f64> {
    let start = Instant::now();
    work.await?;
    Ok(start.elapsed().as_secs_f64())
}

/// Returns the paths of the tree, parents first.
fn znodes(top: &str) -> Vec<String> {
    let directories = (0..DIRECTORIES).map(|number| format!("{top}/{number}"));
    let files = (0..DIRECTORIES * FILES).map(|number| format!("{top}/{}/{number}", number / FILES));
    std::iter::once(top.to_owned()).chain(directories).chain(files).collect()
}

async fn create(client: &Client, znodes: &[String]) -> Result<()> {
    for batch in znodes.chunks(BATCH) {
        let requests = batch.iter().map(|path| {
            let data = Some(Bytes::from_static(DATA));
            Request::Create(CreateRequest::new(path, data, Acl::open(), CreateMode::Persistent, 0))
        });
        client.multi(requests.collect()).await?;
    }
    Ok(())
}

async fn read(client: &Client, znodes: &[String]) -> Result<()> {
    for batch in znodes.chunks(BATCH) {
        let requests = batch.iter().flat_map(|path| {
            let watch = false;
            [
                Request::GetChildren2 { path, watch },
                Request::GetData { path, watch },
                Request::GetAcl { path },
            ]
        });
        for reply in requests.map(|request| client.submit(&request)).collect::<Vec<_>>() {
            reply.await?;
        }
    }
    Ok(())
}
