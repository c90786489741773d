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
use std::process::ExitCode;

use machine::{Command, Ledger};
use raft_node::client::Client;

fn main() -> Result<ExitCode, Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let connect = || Client::connect_with_config("raft.ini");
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
    let reply = connect()?.propose::<Ledger>(&command)?.answer;
    Ok(reply.map(|()| ExitCode::SUCCESS)?)
}
