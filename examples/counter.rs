//! A counter whose increments are applied exactly once, even if nodes or connections fail.
//!
//! ```sh
//! cargo run --example counter -- 127.0.0.1:3111,127.0.0.1:3112,127.0.0.1:3113
//! ```
//!
//! Four clients each increment the same key 100 times. If a response is lost, the client can't know
//! whether the increment took effect. It resends the increment with the same sequence number, and
//! the cluster applies it only once.

use std::error::Error;
use std::thread;

use raft_node::client::{Client, ClientError};

const CLIENT_COUNT: i64 = 4;
const INCREMENTS_PER_CLIENT: i64 = 100;

fn main() -> Result<(), Box<dyn Error>> {
    let nodes = std::env::args().nth(1).ok_or("usage: counter HOST:PORT,HOST:PORT,...")?;
    let mut client = Client::connect(&nodes)?;
    let before = client.increment(b"visits", 0)?.answer.value;

    thread::scope(|scope| {
        let threads: Vec<_> = (0..CLIENT_COUNT).map(|_| scope.spawn(|| count(&nodes))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a client has panicked"))
    })?;

    let after = client.increment(b"visits", 0)?.answer.value;
    println!("{} new visits, {after} in total", after - before);
    assert_eq!(after - before, CLIENT_COUNT * INCREMENTS_PER_CLIENT);
    Ok(())
}

fn count(nodes: &str) -> Result<(), ClientError> {
    let mut client = Client::connect(nodes)?;
    for _ in 0..INCREMENTS_PER_CLIENT {
        client.increment(b"visits", 1)?;
    }
    Ok(())
}
