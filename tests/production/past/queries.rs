//! The limits of queries, and clients that stop reading.

use std::time::Duration;

use bytes::BytesMut;
use znodefs::{ErrorCode, Zxid};
use znodefs_common::history::{End, NEXT_PATH, Query, Record, Refusal, Selection, Ticket};
use znodefs_tests::{Production, WireClient, wait_until};

use super::{now, objects};

const SOON: Duration = Duration::from_secs(120);

fn changes() -> Query {
    Query::Changes(Selection {
        top: "/t".into(),
        through: Zxid(i64::MAX),
        since: None,
        has_contents: true,
    })
}

/// Starts a query, and returns its first records.
fn start(client: &mut WireClient, query: &Query) -> Vec<Record> {
    let mut stream = BytesMut::from(&client.data(&query.path()).unwrap()[..]);
    std::iter::from_fn(|| Record::take(&mut stream).unwrap()).collect()
}

fn refusal(client: &mut WireClient) -> Option<Refusal> {
    match start(client, &changes()).pop() {
        Some(Record::End(End::Refused(refusal))) => Some(refusal),
        _ => None,
    }
}

#[test]
fn each_key_has_one_query_until_its_client_goes_and_the_replica_has_four() {
    let mut production = Production::start();
    let keys = ["k1", "k2", "k3", "k4", "k5"];
    for key in keys {
        production.add_host(key, "--write");
    }
    let mut admin = production.client();
    admin.create("/t", None);
    (0..10).for_each(|number| admin.set("/t", Some(&[number; 900_000])));
    let gateways = keys.map(|key| production.gateway_of(key, 1));
    let connect = |index: usize| WireClient::connect(&gateways[index]);
    let mut clients: Vec<WireClient> = (0..5).map(connect).collect();
    let mut twin = connect(0);
    for client in &mut clients {
        client.call(&znodefs::wire::Request::Sync { path: "/" }).unwrap();
    }

    assert_eq!(refusal(&mut clients[0]), None);
    assert_eq!(refusal(&mut twin), Some(Refusal::Busy));
    for index in 1..4 {
        assert_eq!(refusal(&mut clients[index]), None);
        // A query ends when its client has not read for some seconds.
        clients[..index].iter_mut().for_each(|client| drop(client.data(NEXT_PATH)));
    }
    assert_eq!(refusal(&mut clients[4]), Some(Refusal::Overloaded));
    clients.remove(0).abandon();
    wait_until("the query has ended", SOON, || refusal(&mut twin).is_none());

    assert_eq!(
        twin.get(&format!("{}zz", znodefs_common::history::PREFIX)).err(),
        Some(ErrorCode::BadArguments)
    );
    let forged = Query::Logins(vec![Ticket { session: admin.session_id, ..Ticket::default() }]);
    for id in 1..=3 {
        let mut client = WireClient::connect(&production.gateway_of("web1", id));
        let mut records = start(&mut client, &forged);
        while !matches!(records.last(), Some(Record::End(_))) {
            let mut stream = BytesMut::from(&client.data(NEXT_PATH).unwrap()[..]);
            records.extend(std::iter::from_fn(|| Record::take(&mut stream).unwrap()));
        }
        assert!(!records.iter().any(|record| matches!(record, Record::Logins(..))));
    }
}

#[test]
fn a_reader_that_pauses_gets_every_change_once() {
    let production = Production::start();
    let mut admin = production.client();
    admin.create("/t", None);
    let since = now(&mut admin);
    let value = |number: usize| format!("{number:04}{}", "x".repeat(2000));
    for first in (0..600).step_by(3) {
        let set = |number| znodefs::wire::Request::SetData {
            path: "/t",
            data: Some(value(number).into()),
            version: -1,
        };
        admin.multi((first..first + 3).map(set).collect());
    }

    // Longer than the replica waits.
    let script = format!("znode history --json --diff --since {since} /t | {{ sleep 7; cat; }}");
    let listed = objects(production.host("web1").shell().time_limit(SOON).sh(&script));
    let added = listed
        .iter()
        .map(|it| it["diff"].as_array().unwrap().last().unwrap().as_str().unwrap()[1..].to_owned());
    assert!(added.eq((0..600).rev().map(value)));
    let ran = production.host("web1").sh("znode history --diff /t | head -n 1");
    assert!(ran.stderr.is_empty() && ran.stdout.contains("set /t"), "{ran:?}");
}
