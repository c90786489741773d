//! A counter whose increments are applied exactly once, even if nodes or connections fail.
//!
//! ```sh
//! cargo run --example counter -- 127.0.0.1:3111,127.0.0.1:3112,127.0.0.1:3113
//! ```
//!
//! Four clients each increment the same key 100 times. If a response is lost, the client can't know
//! whether the increment took effect. A session makes it safe to retry: the client resends the
//! increment with the same sequence number, and the cluster applies it only once.

use std::error::Error;
use std::thread;

use raft_node::client::{Client, Endpoint, Options};

const CLIENT_COUNT: i64 = 4;
const INCREMENTS_PER_CLIENT: i64 = 100;

fn main() -> Result<(), Box<dyn Error>> {
    let nodes = std::env::args().nth(1).ok_or("usage: counter HOST:PORT,HOST:PORT,...")?;
    let endpoints = nodes.split(',').map(Endpoint::parse).collect::<Result<Vec<_>, _>>()?;
    let options = Options::new(endpoints);

    let mut client = Client::new(options.clone());
    let before = client.increment(b"visits", 0)?.answer.value;

    let threads: Vec<_> = (0..CLIENT_COUNT)
        .map(|client_id| {
            let options = options.clone();
            thread::spawn(move || run_client(options, client_id).map_err(|error| error.to_string()))
        })
        .collect();
    for handle in threads {
        handle.join().map_err(|_| "a client has panicked")??;
    }

    let after = client.increment(b"visits", 0)?.answer.value;
    println!("{} new visits, {after} in total", after - before);
    assert_eq!(after - before, CLIENT_COUNT * INCREMENTS_PER_CLIENT);
    Ok(())
}

fn run_client(options: Options, client_id: i64) -> Result<(), raft_node::client::ClientError> {
    let mut client = Client::new(options);
    // Two clients must not use the same session concurrently, so each one needs a unique name.
    client.open_session(format!("counter-{}-{client_id}", std::process::id()).as_bytes())?;
    for _ in 0..INCREMENTS_PER_CLIENT {
        client.increment(b"visits", 1)?;
    }
    client.close_session()
}
