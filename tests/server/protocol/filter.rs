//! Filtered watches, an extension of `znoded`: which events they get, and their limits.

use std::sync::{Arc, Mutex};

use znodefs::client::{Client, ClientOptions, Delivery, FilterNews, Operations, Sink};
use znodefs::wire::filter::{self, Description};
use znodefs::wire::request::CreateRequest;
use znodefs::wire::{AddWatchMode, EventType, Request, WatcherType};
use znodefs::{Acl, CreateMode, ErrorCode, Permissions, Stat};
use znodefs_tests::server::four_letter_word_to;
use znodefs_tests::{Server, WireClient, Znoded};

#[derive(Clone, Default)]
struct Received(Arc<Mutex<(Vec<String>, Option<Description>)>>);

impl Sink for Received {
    fn deliver(&mut self, delivery: Delivery<'_>) {
        if let Delivery::Filter(FilterNews::Detail(detail)) = delivery {
            self.0.lock().unwrap().1 = Some(detail.znode.clone());
        }
        let (Delivery::Event(event) | Delivery::OutsideEvent(event)) = delivery else { return };
        let sign = match event.event_type {
            EventType::NodeCreated => '+',
            EventType::NodeDeleted => '-',
            filter::ACL_CHANGED => '!',
            filter::HIDDEN_CHILD => '?',
            _ => '=',
        };
        self.0.lock().unwrap().0.push(format!("{sign}{}", event.path));
    }
}

struct Watcher {
    client: Client,
    received: Received,
}

impl Watcher {
    async fn start(address: &str) -> Watcher {
        let received = Received::default();
        let (servers, options) = (address.parse().unwrap(), ClientOptions::default());
        let client = Client::connect_with_sink(&servers, options, received.clone()).await.unwrap();
        client.add_watch("/", AddWatchMode::PersistentRecursive).await.unwrap();
        assert_eq!(client.filter_watch().await, Ok(true));
        Watcher { client, received }
    }

    /// Returns the events since the last call.
    async fn events(&self) -> String {
        self.client.submit_unfollowed(&Request::Sync { path: "/" }, false).await.unwrap();
        std::mem::take(&mut self.received.0.lock().unwrap().0).join(" ")
    }
}

fn create(path: &str, acl: Vec<Acl>) -> Request<'_> {
    Request::Create(CreateRequest::new(path, None, acl, CreateMode::Persistent, 0))
}

fn monitored(server: &Znoded, key: &str) -> usize {
    let text = four_letter_word_to(&server.address(), "mntr").unwrap();
    text.lines().find_map(|line| line.strip_prefix(key)?.trim().parse().ok()).unwrap()
}

#[tokio::test]
async fn only_changes_of_followed_directories_are_reported() {
    let server = Znoded::configured("", "");
    let mut writer = WireClient::connect(&server.address());
    for path in &["/a", "/a/sub", "/b"] {
        writer.create(path, None);
    }
    let watcher = Watcher::start(&server.address()).await;
    watcher.client.stat("/a", false).await.unwrap();
    let glance = Request::GetChildren2 { path: "/b", watch: false };
    watcher.client.submit_unfollowed(&glance, false).await.unwrap();
    for path in ["/top", "/a/f", "/a/sub/f", "/b/f", "/a/f/first", "/a/f/second"] {
        writer.create(path, Some(b"x"));
    }
    assert_eq!(watcher.events().await, "+/top +/a/f +/a/f/first");
    writer.delete("/a/f/first").unwrap();
    writer.delete("/a/f/second").unwrap();
    assert_eq!(watcher.events().await, "-/a/f/second", "it is a file again");
    let marker = format!("{}1-1", filter::MARKER_PREFIX);
    let delete = |path| Request::Delete { path, version: -1 };
    writer.multi(vec![create(&marker, Acl::open()), create("/b/g", Acl::open()), delete("/a/f")]);
    assert_eq!(watcher.events().await, "+/b/g -/a/f", "a whole transaction without its marker");
}

#[tokio::test]
async fn a_directory_is_followed_through_renames_until_it_is_deleted() {
    let server = Znoded::configured("", "");
    let mut writer = WireClient::connect(&server.address());
    let watcher = Watcher::start(&server.address()).await;
    let followed = || monitored(&server, "zk_followed_directory_count");
    watcher.client.submit(&create("/a", Acl::open())).await.unwrap();
    writer.multi(vec![create("/b", Acl::open()), Request::Delete { path: "/a", version: -1 }]);
    writer.create("/b/f", None);
    assert_eq!((watcher.events().await.as_str(), followed()), ("+/a +/b -/a +/b/f", 2));
    writer.delete("/b/f").unwrap();
    writer.delete("/b").unwrap();
    assert_eq!((watcher.events().await.as_str(), followed()), ("-/b/f -/b", 1));
}

#[tokio::test]
async fn standard_watches_fire_once_beside_a_filter() {
    let server = Znoded::configured("", "");
    let mut writer = WireClient::connect(&server.address());
    for path in &["/top", "/top/a", "/top/a/f", "/outside"] {
        writer.create(path, None);
    }
    let watcher = Watcher::start(&format!("{}/top", server.address())).await;
    for path in ["/top/a", "/top/a/f", "/outside"] {
        let watch = Request::Exists { path, watch: true };
        watcher.client.submit_unfollowed(&watch, true).await.unwrap();
        writer.set(path, Some(b"1"));
        writer.set(path, Some(b"2"));
    }
    assert_eq!(watcher.events().await, "=/a =/a =/a/f =/outside");
}

#[tokio::test]
async fn events_show_no_more_than_requests_would() {
    let server = Znoded::configured("", "");
    let mut writer = WireClient::connect(&server.address());
    let watcher = Watcher::start(&server.address()).await;
    let owner = Acl::parse("digest:user:aGFzaGhhc2hoYXNoaGFzaGhhc2g=:cdrwa").unwrap();
    writer.call(&create("/hidden", vec![owner.clone()])).unwrap();
    assert_eq!(watcher.events().await, "");
    for permissions in [Permissions::READ, Permissions::READ.union(Permissions::ADMIN)] {
        writer.call(&create("/shown", vec![owner.clone(), Acl::world(permissions)])).unwrap();
        assert!(watcher.events().await.ends_with("+/shown"));
        let (acl, stat) = watcher.client.get_acl("/shown").await.unwrap();
        let described = watcher.received.0.lock().unwrap().1.take();
        assert_eq!(described, Some(Description::Present { stat, acl, is_null: true }));
        writer.delete("/shown").unwrap();
    }
}

#[tokio::test]
async fn a_listing_of_changes_leaves_out_unchanged_readable_children() {
    let server = Znoded::configured("", "");
    let mut writer = WireClient::connect(&server.address());
    let client = Watcher::start(&server.address()).await.client;
    for path in &["/d", "/d/same", "/d/set", "/d/parent"] {
        writer.create(path, None);
    }
    writer.call(&create("/d/hidden", vec![Acl::world(Permissions::ADMIN)])).unwrap();
    let since = client.get_children("/d", false).await.unwrap().1.pzxid;
    writer.set("/d/set", Some(b"1"));
    for path in &["/d/new", "/d/parent/child"] {
        writer.create(path, None);
    }
    let changes = |directory| client.get_children(&filter::changes_path(directory, since), false);
    let (mut names, stat) = changes("/d").await.unwrap();
    names.sort();
    assert_eq!(names, ["hidden", "new", "parent", "set"]);
    assert_eq!(stat, Stat::default());
    assert_eq!(changes("/d/hidden").await.unwrap_err().code(), Some(ErrorCode::NoAuth));
    assert_eq!(changes("/absent").await.unwrap_err().code(), Some(ErrorCode::NoNode));
}

#[tokio::test]
async fn a_filter_beyond_the_limit_follows_everything() {
    let server = Znoded::configured("", "");
    let watcher = Watcher::start(&server.address()).await;
    let paths: Vec<_> = (0..=1 << 15).map(|it| filter::request_path(&format!("/{it}"))).collect();
    for batch in paths.chunks(1024) {
        assert!(!watcher.client.has_filter_overflowed());
        let reads = batch.iter().map(|path| Request::GetData { path, watch: false });
        watcher.client.submit(&Request::MultiRead(reads.collect())).await.unwrap();
        if monitored(&server, "zk_limited_watches") > 0 {
            break;
        }
    }
    let mut writer = WireClient::connect(&server.address());
    for path in &["/a", "/a/b"] {
        writer.create(path, None);
    }
    assert_eq!(watcher.events().await, "+/a +/a/b");
    assert!(watcher.client.is_filtered() && watcher.client.has_filter_overflowed());
    assert_eq!(monitored(&server, "zk_followed_directory_count"), 2, "the root and the wildcard");
    assert_eq!(monitored(&server, "zk_watch_count"), 1);
}

#[test]
fn a_change_reaches_more_idle_watchers_than_the_core_wakes() {
    let server = Znoded::configured("maxClientCnxns=0", "");
    let watch = Request::AddWatch { path: "/", mode: AddWatchMode::PersistentRecursive.code() };
    let mut watchers: Vec<_> = (0..150).map(|_| WireClient::connect(&server.address())).collect();
    for watcher in &mut watchers {
        drop(watcher.call(&watch));
    }
    let mut writer = WireClient::connect(&server.address());
    for path in ["/a", "/b"] {
        writer.create(path, None);
        for watcher in &mut watchers {
            assert_eq!(watcher.next_event().path, path);
        }
    }
}

#[tokio::test]
async fn acls_and_hidden_children_are_reported_only_to_readers_that_ask() {
    let server = Znoded::configured("", "");
    let mut writer = WireClient::connect(&server.address());
    for path in &["/a", "/a/d", "/b", "/b/d"] {
        writer.create(path, None);
    }
    let asking = Watcher::start(&server.address()).await;
    let other = Watcher::start(&server.address()).await;
    let watcher_type = WatcherType::Any.code();
    let request = Request::CheckWatches { path: filter::ATTRIBUTES_PATH, watcher_type };
    asking.client.submit_unfollowed(&request, true).await.unwrap();
    assert!(writer.call(&request).is_err(), "it has no filtered watch");
    for watcher in [&asking, &other] {
        watcher.client.stat("/a/d", false).await.unwrap();
    }
    let hidden = || vec![Acl::world(Permissions::ADMIN.union(Permissions::CREATE))];
    let set = |path, acl| Request::SetAcl { path, acl, version: -1 };
    for (change, events, is_described) in [
        (set("/a/d", Acl::open()), "!/a/d", true),
        (set("/b/d", Acl::open()), "", false),
        (create("/a/d/one", hidden()), "?/a/d", false),
        (set("/a/d", hidden()), "!/a/d", false),
        (set("/a/d", hidden()), "", false),
        (create("/a/d/two", hidden()), "", false),
        (set("/a/d", Acl::open()), "!/a/d", true),
    ] {
        writer.call(&change).unwrap();
        assert_eq!(asking.events().await, events, "{change:?}");
        assert_eq!(asking.received.0.lock().unwrap().1.take().is_some(), is_described);
        assert_eq!(other.events().await, "", "{change:?}");
    }
}
