//! The rows with sessions that behave like mounts, without a kernel. All are connected to the
//! leader, whose processor time is measured.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use znodefs::client::{Client, ClientOptions, ConnectString, Delivery, Operations};
use znodefs::tls::ClientTls;
use znodefs::wire::AddWatchMode;
use znodefs_tests::{Spread, WireClient};

use crate::fleet::system::System;
use crate::fleet::{Column, add, milliseconds};
use crate::tls::Certificates;

const PERIOD: Duration = Duration::from_secs(4);

const LIMIT: Duration = Duration::from_secs(60);

/// The sessions that are opened at the same time.
const AT_ONCE: usize = 64;

pub fn measure(mut system: System, count: usize, column: &mut Column) -> Result<()> {
    system.create_tree(count);
    let leader = system.servers.leader();
    let address = system.addresses[usize::from(leader) - 1].clone();
    let (runtime, notified) = (Runtime::new()?, Arc::new(AtomicUsize::new(0)));
    let clients =
        runtime.block_on(open_all(address.parse()?, count, system.tls.as_ref(), &notified))?;
    let mut cpu = || system.cpu(&[leader]).map(milliseconds);

    let before = cpu()?;
    std::thread::sleep(PERIOD);
    add(
        column,
        "idle: leader's CPU, % of a core",
        (cpu()? - before) / milliseconds(PERIOD) * 100.0,
    );

    let (before, start, mut writes) = (cpu()?, Instant::now(), 0);
    while start.elapsed() < PERIOD {
        let host = writes % count;
        let status = format!("/hosts/{host}/status");
        runtime.block_on(clients[host].set_data(&status, Some("up\n".into()), None))?;
        writes += 1;
    }
    add(column, "own status: single writes per second", writes as f64 / PERIOD.as_secs_f64());
    add(column, "own status: leader's CPU per write, ms", (cpu()? - before) / writes as f64);

    let (mut times, mut delays) = (Vec::new(), Vec::new());
    let mut bystander = WireClient::connect(&address);
    let mut publish = || {
        let (start, mut delay) = (Instant::now(), Duration::ZERO);
        notified.store(0, Ordering::Relaxed);
        drop(clients[0].set_data("/etc/app", Some("new\n".into()), None));
        while notified.load(Ordering::Relaxed) < count {
            let asked = Instant::now();
            bystander.stat("/etc");
            delay = delay.max(asked.elapsed());
            ensure!(start.elapsed() < LIMIT, "some sessions have got no event");
            std::thread::sleep(Duration::from_millis(1));
        }
        Ok([start.elapsed(), delay].map(milliseconds))
    };
    // This one waits for the events of the writes before.
    publish()?;
    let before = cpu()?;
    for _ in 0..9 {
        let [time, delay] = publish()?;
        times.push(time);
        delays.push(delay);
    }
    add(column, "shared file: leader's CPU, ms", (cpu()? - before) / times.len() as f64);
    add(column, "shared file: until the last event, ms", Spread::of(times).median);
    add(column, "shared file: slowest read of another client, ms", Spread::of(delays).median);
    let (_, stat) = runtime.block_on(clients[0].get_data("/etc/app", false))?;
    add(column, "elections", ((stat.mzxid.0 >> 32) - (stat.czxid.0 >> 32)) as f64);
    // Closing the sessions one by one would only take time.
    runtime.shutdown_background();
    Ok(())
}

async fn open_all(
    servers: ConnectString,
    count: usize,
    tls: Option<&Certificates>,
    notified: &Arc<AtomicUsize>,
) -> Result<Vec<Client>> {
    let (mut opening, mut opened) = (JoinSet::new(), Vec::new());
    for host in 0..count {
        if host >= AT_ONCE {
            opened.push(opening.join_next().await.context("a session")???);
        }
        opening.spawn(open(
            servers.clone(),
            host,
            tls.map(|tls| tls.client(host)),
            notified.clone(),
        ));
    }
    while let Some(client) = opening.join_next().await {
        opened.push(client??);
    }
    opened.sort_by_key(|(host, _)| *host);
    Ok(opened.into_iter().map(|(_, client)| client).collect())
}

/// Opens a session that watches the tree, and has read the configuration and its host's status.
async fn open(
    servers: ConnectString,
    host: usize,
    tls: Option<ClientTls>,
    notified: Arc<AtomicUsize>,
) -> Result<(usize, Client)> {
    let sink = move |delivery: Delivery<'_>| {
        if matches!(delivery, Delivery::Event(event) if event.path == "/etc/app") {
            notified.fetch_add(1, Ordering::Relaxed);
        }
    };
    let options = ClientOptions { tls, connect_timeout: Some(LIMIT), ..ClientOptions::default() };
    let client = Client::connect_with_sink(&servers, options, sink).await?;
    client.add_watch("/", AddWatchMode::PersistentRecursive).await?;
    client.filter_watch().await?;
    for path in ["/etc/app", &format!("/hosts/{host}"), &format!("/hosts/{host}/status")] {
        client.get_data(path, false).await?;
    }
    Ok((host, client))
}
