//! A replicated SQLite, with server and client in one program.
//! See docs/guide/reference/custom-state-machines.md.
//!
//! ```sh
//! cargo run --example sqlite -- --all
//! cargo run --example sqlite -- execute 'CREATE TABLE users (id INTEGER PRIMARY KEY, name TEXT)'
//! cargo run --example sqlite -- execute 'INSERT INTO users (name) VALUES (?) RETURNING id' ann
//! cargo run --example sqlite -- query 'SELECT * FROM users'
//! ```

mod checksum;
mod machine;
mod sql;

use std::env;
use std::process::ExitCode;

use machine::Sqlite;
use raft_node::client::Client;
use raft_node::machine::{Error, Machine};

fn main() -> Result<ExitCode, Error> {
    let subcommand = env::args().nth(1).unwrap_or_default();
    if subcommand != "execute" && subcommand != "query" {
        return Ok(raft_node::cli::run_with(Sqlite::open));
    }
    let request = serde_json::to_vec(&Vec::from_iter(env::args().skip(2)))?;
    let mut client = Client::connect_with_config("raft.ini")?;
    let reply = if subcommand == "query" {
        client.query_bytes(Sqlite::NAME, &request)?.answer
    } else {
        client.propose_bytes(Sqlite::NAME, &request)?.answer
    };
    let rows: Result<serde_json::Value, String> = serde_json::from_slice(&reply)?;
    println!("{}", rows?);
    Ok(ExitCode::SUCCESS)
}
