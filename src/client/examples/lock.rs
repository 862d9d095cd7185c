//! Adds one to the number in a znode while holding a lock: `lock LOCK COUNTER`.

use std::error::Error;

use znodefs_client::recipe::LockGuard;
use znodefs_client::wire::Request;
use znodefs_client::{Client, Operations};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, path, counter] = arguments.as_slice() else {
        return Err("usage: lock LOCK COUNTER".into());
    };

    let client = Client::connect_from_host_config().await?;
    let guard = client.lock(path).await?;
    let result = tokio::select! {
        result = add_one(&client, counter, &guard) => result,
        reason = guard.lost() => Err(reason.into()),
    };
    guard.release().await;

    client.close().await?;
    println!("{}", result?);
    Ok(())
}

/// Changes the counter only if the lock is still held.
async fn add_one(client: &Client, counter: &str, guard: &LockGuard) -> Result<u64, Box<dyn Error>> {
    let (data, _) = client.get_data(counter, false).await?;
    let number = str::from_utf8(&data.unwrap_or_default())?.trim().parse::<u64>()? + 1;
    let data = Some(number.to_string().into());
    let set = Request::SetData { path: counter, data, version: -1 };
    client.multi(vec![guard.check(), set]).await?;
    Ok(number)
}
