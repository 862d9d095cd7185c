//! Small requests that affect many znodes. Their cost must not depend on the size of the tree.

use znodefs::wire::{Request, Response};
use znodefs_tests::WireClient;

use crate::bystander::Bystander;
use crate::target::{create_children, replica};

const CHILDREN: usize = 50_000;

#[test]
fn counting_a_large_tree_repeatedly_does_not_delay_other_clients() {
    let target = replica("");
    let address = target.address(1);
    let mut client = WireClient::connect(&address);
    create_children(&mut client, "/big", CHILDREN);
    let bystander = Bystander::start(&address);
    let attackers: Vec<_> = (0..4)
        .map(|_| {
            let address = address.clone();
            std::thread::spawn(move || {
                let mut client = WireClient::connect(&address);
                let count = Request::GetAllChildrenNumber { path: "/big" };
                // 60 KB of requests each time.
                let requests = vec![&count; 2600];
                for _ in 0..5 {
                    client.send(&requests).expect("requests");
                    for request in &requests {
                        let answer = client.receive(request).expect("an answer");
                        assert_eq!(answer, Ok(Response::Number(CHILDREN as i32)));
                    }
                }
            })
        })
        .collect();
    attackers.into_iter().for_each(|attacker| attacker.join().expect("answers"));
    bystander.finish("getAllChildrenNumber");
}

#[test]
fn quota_changes_on_a_large_tree_do_not_delay_other_clients() {
    let target = replica("");
    let address = target.address(1);
    let mut client = WireClient::connect(&address);
    create_children(&mut client, "/big", CHILDREN);
    client.create("/zookeeper/quota/big", None);
    let bystander = Bystander::start(&address);
    let stats = "/zookeeper/quota/big/zookeeper_stats";
    for _ in 0..300 {
        client.create(stats, None);
        let usage = format!("count={},bytes=0", CHILDREN + 1);
        assert_eq!(client.data(stats).as_deref(), Some(usage.as_bytes()));
        client.delete(stats).expect("the quota is there");
    }
    bystander.finish("quotas");
}
