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
use std::time::Duration;

use raft_node::client::AsyncClient;
use tokio::runtime::Builder;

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
    let take_lock = async |worker: &str| {
        let client = AsyncClient::connect(&nodes).await?;
        client.lock("storage", worker, Duration::from_secs(1)).await
    };
    let mut storage = FencedStorage::default();

    // Each worker has a runtime that runs only inside `block_on`, and is paused otherwise.
    let first_worker = Builder::new_current_thread().enable_all().build()?;
    let first = first_worker.block_on(take_lock("first"))?;
    println!("the first worker has the lock, token {}, and is paused", first.token());

    let second_worker = Builder::new_current_thread().enable_all().build()?;
    let second = second_worker.block_on(take_lock("second"))?;
    storage.write(second.token(), "by the second")?;
    println!("the second worker has the lock, token {}, and has written", second.token());

    let write_error = storage.write(first.token(), "by the first").expect_err("the token is stale");
    println!("the first worker resumes, and its write is rejected: {write_error}");
    assert!(first.is_lost());
    assert_eq!(storage.content, "by the second");
    Ok(second_worker.block_on(second.release())?)
}
