//! Waits until COUNT processes have arrived: `barrier PATH COUNT`. The barrier then stays open until
//! PATH is deleted.

use znodefs_client::{Acl, Client, Operations};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, path, count] = arguments.as_slice() else {
        return Err("usage: barrier PATH COUNT".into());
    };
    let count: usize = count.parse()?;

    let client = Client::connect_from_host_config().await?;
    let _arrived = client.register(&format!("{path}/process-"), None).sequential().await?;
    let mut changes = client.watch(path).await?;
    while changes.next().await.transpose()?.is_some() {
        let (names, _) = client.get_children(path, false).await?;
        if names.len() >= count || names.iter().any(|name| name == "open") {
            break;
        }
    }

    // A slow process may count only after this one has left.
    client.create_all(&format!("{path}/open"), Acl::open()).await?;
    Ok(client.close().await?)
}
