//! A distributed lock, and the fencing token that makes it safe.
//!
//! ```sh
//! cargo run --example lock -- 127.0.0.1:3111,127.0.0.1:3112,127.0.0.1:3113
//! ```
//!
//! Two workers want to write to a storage service, but only one may write at a time. The first
//! worker acquires the lock and is then paused for longer than the lock's TTL, as happens when a
//! host is suspended. The second worker acquires the lock and writes. When the first worker
//! resumes, it still believes that it holds the lock. No clock can prevent its write, but the
//! storage can: it rejects any token lower than the highest that it has seen.

use std::error::Error;
use std::thread;
use std::time::Duration;

use raft_node::client::{Endpoint, Lock, Options};

/// The resource that the lock protects. In practice this is a separate service that applies the
/// same check.
#[derive(Default)]
struct FencedStorage {
    highest_token: u64,
    content: String,
}

impl FencedStorage {
    fn write(&mut self, token: u64, content: &str) -> Result<(), String> {
        if token < self.highest_token {
            return Err(format!(
                "token {token} is stale, the latest write used {}",
                self.highest_token
            ));
        }
        self.highest_token = token;
        content.clone_into(&mut self.content);
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let nodes = std::env::args().nth(1).ok_or("usage: lock HOST:PORT,HOST:PORT,...")?;
    let endpoints = nodes.split(',').map(Endpoint::parse).collect::<Result<Vec<_>, _>>()?;
    let options = Options::new(endpoints);
    let ttl = Duration::from_secs(1);
    let mut storage = FencedStorage::default();

    let mut first = Lock::enqueue(options.clone(), b"storage", b"first", ttl)?;
    assert!(first.acquire(Duration::from_secs(10))?);
    println!("the first worker has the lock, token {}, and is paused", first.token());

    let mut second = Lock::enqueue(options, b"storage", b"second", ttl)?;
    while !second.acquire(Duration::from_secs(1))? {
        thread::yield_now();
    }
    storage.write(second.token(), "by the second")?;
    println!("the second worker has the lock, token {}, and has written", second.token());

    let write_error = storage.write(first.token(), "by the first").expect_err("the token is stale");
    println!("the first worker resumes, and its write is rejected: {write_error}");
    let renewal_error = first.renew().expect_err("the session has expired");
    assert!(renewal_error.is_session_ended());
    assert_eq!(storage.content, "by the second");
    second.release()?;
    Ok(())
}
