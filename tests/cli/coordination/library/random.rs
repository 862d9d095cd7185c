//! Contenders drop futures and guards at random points, while their links lose replies and are
//! partitioned until sessions expire. `ZNODEFS_SEED` repeats the choices, but not the timing.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use znodefs::client::{Client, Operations, SessionState};
use znodefs::recipe::{LockGuard, RecipeError};
use znodefs_tests::Proxy;
use znodefs_tests::random::Random;

use super::support::*;
use crate::world::Service;

const LOCK: &str = "/random";
const SESSION_TIMEOUT: Duration = Duration::from_millis(1500);
const CLIENTS: usize = 3;
const ROUNDS: usize = 2;

#[derive(Default)]
struct Ledger {
    holders: Vec<Holder>,
    grants: usize,
    cancellations: usize,
    /// Grants while a conflicting guard existed, and was lost.
    depositions: usize,
    /// The next exclusive holder keeps its guard, and is partitioned.
    wants_victim: bool,
    victim: Option<usize>,
}

struct Holder {
    guard: LockGuard,
    is_shared: bool,
}

impl Holder {
    fn is_working(&self) -> bool {
        pin!(self.guard.lost()).poll(&mut Context::from_waker(Waker::noop())).is_pending()
    }
}

impl Ledger {
    fn grant(&mut self, new: Holder) {
        for old in self.holders.iter().filter(|old| !(old.is_shared && new.is_shared)) {
            assert!(!(old.is_working() && new.is_working()), "{:?} and {:?}", old.guard, new.guard);
            self.depositions += 1;
        }
        self.grants += 1;
        self.holders.push(new);
    }
}

fn up_to(milliseconds: u64, random: &mut Random) -> Duration {
    Duration::from_micros(random.between(0, milliseconds * 1000))
}

async fn contend(number: usize, client: Client, ledger: Arc<Mutex<Ledger>>, mut random: Random) {
    loop {
        sleep(up_to(20, &mut random)).await;
        let (request, is_shared) = match random.between(0, 4) {
            0 => (client.lock(LOCK).shared(), true),
            1 => (client.lock(LOCK).with_max_wait(up_to(20, &mut random)), false),
            _ => (client.lock(LOCK), false),
        };
        let request = drop_after(random.between(0, 20), request);
        let guard = match timeout(up_to(1000, &mut random), request).await {
            Ok(Some(Ok(guard))) => guard,
            Ok(Some(Err(RecipeError::Client(error)))) if !error.is_outage() => panic!("{error}"),
            _ => {
                ledger.lock().cancellations += 1;
                continue;
            }
        };

        let token = guard.fencing_token();
        {
            let mut ledger = ledger.lock();
            ledger.grant(Holder { guard, is_shared });
            if !is_shared && std::mem::take(&mut ledger.wants_victim) {
                ledger.victim = Some(number);
                continue;
            }
        }

        sleep(up_to(10, &mut random)).await;
        let own =
            ledger.lock().holders.extract_if(.., |it| it.guard.fencing_token() == token).next();
        if let Some(own) = own.filter(|_| random.between(0, 2) == 0) {
            drop_after(random.between(0, 2), own.guard.release()).await;
        }
    }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(Duration::from_millis(5)).await;
    }
}

/// Partitions a holder until its session has expired, and another one has the lock.
async fn depose_a_holder(clients: &[(Client, Proxy)], ledger: &Mutex<Ledger>) {
    let before = ledger.lock().depositions;
    ledger.lock().wants_victim = true;
    soon(until(|| ledger.lock().victim.is_some())).await;
    let (_, proxy) = &clients[ledger.lock().victim.take().unwrap()];
    proxy.fall_silent();
    soon(until(|| ledger.lock().depositions > before)).await;
    proxy.speak();
    ledger.lock().holders.clear();
}

async fn a_lock_never_has_two_working_holders_and_becomes_free(service: &Service<'_>) {
    let (mut random, ledger) = (Random::announced(), Arc::new(Mutex::new(Ledger::default())));
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        let options = renewing().with_session_timeout(SESSION_TIMEOUT);
        clients.push(connect_through_proxy(service, options).await);
    }

    for _ in 0..ROUNDS {
        let mut tasks = JoinSet::new();
        for number in (0..CLIENTS).cycle().take(2 * CLIENTS) {
            let (client, proxy) = &clients[number];
            proxy.delay(up_to(6, &mut random));
            let random = Random::from_seed(random.next_u64());
            tasks.spawn(contend(number, client.clone(), ledger.clone(), random));
        }

        depose_a_holder(&clients, &ledger).await;
        // These come last, since an expiry would hide a contender that was left behind.
        for _ in 0..8 {
            sleep(up_to(300, &mut random)).await;
            let (client, proxy) = &clients[random.between(0, CLIENTS as u64) as usize];
            proxy.cut();
            soon(until(|| client.state() != SessionState::Connected)).await;
            proxy.mend();
        }

        tasks.abort_all();
        while let Some(ended) = tasks.join_next().await {
            assert!(ended.unwrap_err().is_cancelled(), "a contender has panicked");
        }
        ledger.lock().holders.clear();
        for (client, _) in &clients {
            soon(client.lock(LOCK)).await.expect("the lock is free").release().await;
            assert!(!client.has_ended());
        }
        service.wait_for_children(LOCK, 0);
    }

    let Ledger { grants, cancellations, depositions, .. } = *ledger.lock();
    println!("{grants} grants, {cancellations} cancellations, {depositions} depositions");
    assert!(cancellations > 0);
}

on_both_servers![a_lock_never_has_two_working_holders_and_becomes_free];
