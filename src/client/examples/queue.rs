//! A queue: `queue PATH TEXT` adds an item, and `queue PATH` waits for the oldest one and prints it.
//! Each item goes to at most one consumer, and is lost if that fails after taking it.

use znodefs_client::{Acl, Client, CreateMode, Error, ErrorCode, Operations};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let path = arguments.next().ok_or("usage: queue PATH [TEXT]")?;

    let client = Client::connect_from_host_config().await?;
    client.create_all(&path, Acl::open()).await?;
    if let Some(text) = arguments.next() {
        let (item, mode) = (format!("{path}/item-"), CreateMode::PersistentSequential);
        client.create(&item, Some(text.into()), Acl::open(), mode).await?;
    } else {
        println!("{}", take_oldest(&client, &path).await?);
    }
    Ok(client.close().await?)
}

async fn take_oldest(client: &Client, queue: &str) -> Result<String, Error> {
    let mut changes = client.watch(queue).await?;
    while changes.next().await.transpose()?.is_some() {
        let (mut names, _) = client.get_children(queue, false).await?;
        names.sort();
        for name in names {
            match take(client, &format!("{queue}/{name}")).await {
                // Another consumer was faster.
                Err(error) if error.code() == Some(ErrorCode::NoNode) => {}
                result => return result,
            }
        }
    }
    Err(Error::Closed)
}

async fn take(client: &Client, item: &str) -> Result<String, Error> {
    let (data, _) = client.get_data(item, false).await?;
    client.delete(item, None).await?;
    Ok(String::from_utf8_lossy(&data.unwrap_or_default()).into_owned())
}
