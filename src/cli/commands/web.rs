//! `znode web`: serves the console for a browser. A build without the feature `web` has the command
//! too, and says what is missing.

use std::process::ExitCode;

use crate::cli::connector::Connector;
use crate::cli::failure::Failure;

/// Show the tree, the ensemble and locks in a browser
///
/// Prints the address of a console, and serves it until it is interrupted. The address contains a
/// random token. Anyone who has it acts with the credentials of this command.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  znode web
  znode -s zk1:2181/app --credentials ~/.znode web --view-only
  ssh -t -L 2180:127.0.0.1:2180 zk1 znode web      run it on another machine

The console uses HTTP without TLS. Beyond loopback, use an SSH tunnel or a proxy with TLS.")]
pub struct WebCommand {
    /// Address to listen on; port 0 selects a free port
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:2180")]
    listen: String,
    /// Accept this host name in the browser's address (repeatable); IP addresses, localhost and the
    /// host of --listen are always accepted
    #[arg(long, value_name = "NAME", value_parser = parse_host)]
    allow_host: Vec<String>,
    /// Reject all changes, and list the history without its values
    #[arg(long)]
    view_only: bool,
}

fn parse_host(text: &str) -> Result<String, String> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    if !text.is_empty() && text.chars().all(is_allowed) {
        Ok(text.into())
    } else {
        Err("expected a host name without scheme and port, such as zk.example.org".into())
    }
}

impl WebCommand {
    #[cfg(feature = "web")]
    pub async fn run(self, connector: &Connector<'_>) -> Result<ExitCode, Failure> {
        use crate::cli::output::print_line;
        use crate::cli::supervise::signals::Signals;
        use crate::cli::web::{Console, Listener};

        // Report invalid credentials before the address.
        connector.client_options()?;
        let mut signals = Signals::catch()?;
        let listener = Listener::bind(&self.listen, self.allow_host).await?;
        print_line(&mut std::io::stdout(), listener.url())?;
        let console = Console::new(*connector, self.view_only);
        let result = tokio::select! {
            failure = console.run(&listener) => Err(failure),
            _ = signals.next_terminating() => Ok(ExitCode::SUCCESS),
        };
        console.close().await;
        result
    }

    #[cfg(not(feature = "web"))]
    pub async fn run(self, _: &Connector<'_>) -> Result<ExitCode, Failure> {
        Err(Failure::failed(
            "this znode was built without the cargo feature 'web' (use the package, or run 'cargo \
             run -- web' in the source tree)",
        ))
    }
}
