//! One instance of a service: registers below `/members`, and works while it leads: `service NAME`.

use std::time::Duration;

use znodefs_client::Client;
use znodefs_client::recipe::RecipeError;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, name] = arguments.as_slice() else {
        return Err("usage: service NAME".into());
    };

    let client = Client::connect_from_host_config().await?;
    let registration = client.register(&format!("/members/{name}"), Some("up".into())).await?;
    let result = tokio::select! {
        result = campaign(&client, name) => result,
        reason = registration.lost() => Err(reason),
        _ = tokio::signal::ctrl_c() => Ok(()),
    };

    client.close().await?;
    Ok(result?)
}

async fn campaign(client: &Client, name: &str) -> Result<(), RecipeError> {
    loop {
        let guard = match client.elect("/leader", name).await {
            // Another client has deleted our place in the queue.
            Err(RecipeError::Deleted { .. }) => continue,
            result => result?,
        };
        tokio::select! {
            () = lead(guard.fencing_token()) => return Ok(()),
            reason = guard.lost() => eprintln!("no longer leading: {reason}"),
        }
    }
}

async fn lead(token: u64) {
    loop {
        println!("leading with token {token}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
