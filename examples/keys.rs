//! Writes and reads keys with the blocking client. See docs/guide/how-to/rust-client.md.
//!
//! ```sh
//! cargo run --example keys -- 127.0.0.1:3111,127.0.0.1:3112,127.0.0.1:3113
//! ```

use std::error::Error;
use std::time::Duration;

use raft_node::client::Client;
use raft_node::kv::{ExpiryPolicy, Scan};

fn main() -> Result<(), Box<dyn Error>> {
    let nodes = std::env::args().nth(1).ok_or("expected HOST:PORT,HOST:PORT,...")?;
    let mut client = Client::connect(nodes)?;

    client.put(b"user:1", b"ann")?;
    let one_hour = ExpiryPolicy::TimeToLive(Duration::from_secs(3600));
    client.put_with_expiry(b"user:2", b"guest", one_hour)?;

    if let Some(user) = client.get_one(b"user:1")?.answer {
        println!("user:1 is {}", user.value.escape_ascii());
    }
    for page in client.pages(&Scan { prefix: b"user:", ..Scan::ALL })? {
        for record in page?.answer.records {
            println!("found {}", record.key.escape_ascii());
        }
    }
    client.delete(b"user:1")?;
    Ok(())
}
