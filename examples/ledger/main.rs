//! A replicated ledger, with server and client in one program. See docs/guide/tutorials/embedding.md.
//!
//! ```sh
//! cargo run --example ledger -- --all
//! cargo run --example ledger -- open ann 100
//! cargo run --example ledger -- open bob 0
//! cargo run --example ledger -- transfer ann bob 30
//! cargo run --example ledger -- balances
//! ```

mod machine;

use std::env;
use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use machine::{Command, Ledger};
use raft_node::client::{Client, ClientAuthFiles, Options};
use raft_node::config::{self, Overrides};

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let command = match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["open", account, balance] => {
            Command::Open { account: account.into(), balance: balance.parse()? }
        }
        ["transfer", from, to, amount] => {
            Command::Transfer { from: from.into(), to: to.into(), amount: amount.parse()? }
        }
        ["balances"] => {
            for (account, balance) in connect()?.query::<Ledger>(&())?.answer {
                println!("{} {balance}", account.escape_debug());
            }
            return Ok(ExitCode::SUCCESS);
        }
        // Any other arguments start a node.
        _ => return Ok(raft_node::cli::run::<Ledger>()),
    };
    let mut client = connect()?;
    // In a session, a command takes effect once, even if it is retried on the next leader.
    client.open_session(format!("ledger-{:016x}", rand::random::<u64>()).as_bytes())?;
    let reply = client.propose::<Ledger>(&command)?.answer;
    // If this fails, the session expires by itself.
    let _ = client.close_session();
    Ok(reply.map(|()| ExitCode::SUCCESS)?)
}

/// Returns a client for the nodes in raft.ini.
fn connect() -> Result<Client, Box<dyn Error>> {
    let path = env::var_os("RAFT_CONFIG").map_or("raft.ini".into(), PathBuf::from);
    let loaded = config::load(&path, &Overrides::default(), env::vars_os());
    let loaded = loaded.map_err(|errors| errors.to_string())?;
    let auth = ClientAuthFiles::default().load(Some(loaded.tls()))?;
    let auth = auth.cluster_id(loaded.config.cluster.cluster_id);
    Ok(Client::from_setup(Options::from_config(&loaded.config).with_auth(&auth)))
}
