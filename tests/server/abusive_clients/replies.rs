//! The memory for replies is limited, even if clients do not read them.

use znodefs::wire::Request;
use znodefs_tests::{WireClient, wait_until};

use crate::bystander::Bystander;
use crate::target::{LIMIT, create_children, deaf_client, monitored, peak_memory, replica};

const BUDGET: usize = 8 << 20;

#[test]
fn clients_that_do_not_read_replies_share_a_memory_limit() {
    let mut target = replica(&format!("maxClientBufferBytes={BUDGET}\n"));
    let address = target.address(1);
    let mut client = WireClient::connect(&address);
    client.create("/big", Some(&vec![b'x'; 1_000_000]));
    create_children(&mut client, "/many", 40_000);
    let bystander = Bystander::start(&address);
    let before = peak_memory(&mut target, 1);

    // Each of them could request 3 × 15 MB.
    let data = Request::GetData { path: "/big", watch: false };
    let children = Request::GetChildren { path: "/many", watch: false };
    let reads = Request::MultiRead(vec![data; 15]);
    let requests = [reads.clone(), reads.clone(), reads];
    let deaf: Vec<_> = (0..28).map(|_| deaf_client(&address, &requests)).collect();
    let listing: Vec<_> =
        (0..28).map(|_| deaf_client(&address, &[children.clone(), children.clone()])).collect();
    wait_until("the budget is used", LIMIT, || monitored(&target, 1, "zk_limited_buffers") > 0);
    assert!(monitored(&target, 1, "zk_client_buffer_bytes") <= BUDGET as u64);

    // Small replies do not count, and large ones are sent one after the other.
    assert_eq!(client.stat("/many").expect("a znode").num_children, 40_000);
    assert_eq!(client.children("/many").len(), 40_000);
    wait_until("clients that do not read are closed", LIMIT, || {
        monitored(&target, 1, "zk_limited_readers") > 0
    });
    let used = peak_memory(&mut target, 1) - before;
    assert!(used < 6 * BUDGET, "{used} bytes more than before");
    drop((deaf, listing));
    bystander.finish("large replies");
}

#[test]
fn a_reply_above_the_memory_limit_is_sent_alone() {
    let target = replica("maxClientBufferBytes=300000\n");
    let mut client = WireClient::connect(&target.address(1));
    create_children(&mut client, "/many", 40_000);
    let bystander = Bystander::start(&target.address(1));
    for _ in 0..3 {
        assert_eq!(client.children("/many").len(), 40_000);
    }
    bystander.finish("one large reply");
    assert_eq!(monitored(&target, 1, "zk_limited_readers"), 0);
}
