//! Prints the value of a znode, and again after each change: `watch PATH`.

use znodefs_client::recipe::WatchItem;
use znodefs_client::{Client, Operations};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, path] = arguments.as_slice() else {
        return Err("usage: watch PATH".into());
    };

    let client = Client::connect_from_host_config().await?;
    let mut changes = client.watch(path).await?;
    while let Some(item) = changes.next().await {
        // `CaughtUp` follows an outage, in which the last read may have failed.
        if let WatchItem::Change { .. } | WatchItem::CaughtUp { .. } = item? {
            match client.get_data(path, false).await {
                Ok((data, stat)) => {
                    let data = data.unwrap_or_default();
                    println!("{}: {}", stat.version, String::from_utf8_lossy(&data));
                }
                Err(error) => eprintln!("{error}"),
            }
        }
    }
    Ok(())
}
