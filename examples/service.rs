//! A tokio service that caches its configuration, registers itself, runs a job under a lock, and
//! counts from 200 tasks. Kill or pause a node meanwhile, and it doesn't notice.
//!
//! ```sh
//! cargo run --example service -- 127.0.0.1:3111,127.0.0.1:3112,127.0.0.1:3113 web-1
//! raft-ctl put config/stop yes    # stops it
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use raft_node::client::{AsyncClient, WatchStart};
use tokio::sync::watch;
use tokio::task::JoinSet;

type Error = Box<dyn std::error::Error + Send + Sync>;
type Config = watch::Receiver<BTreeMap<Vec<u8>, Vec<u8>>>;

const TTL: Duration = Duration::from_secs(10);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, nodes, name] = &arguments[..] else { return Err("usage: service NODES NAME".into()) };
    let client = AsyncClient::connect(nodes).await?;
    let registration = client.put_ephemeral(format!("services/{name}"), "up", TTL).await?;
    let mut updates = client.watch("config/", WatchStart::CurrentValues).await?;
    let (cache, config) = watch::channel(BTreeMap::new());

    let mut tasks = JoinSet::new();
    tasks.spawn(run_jobs(client.clone(), config.clone()));
    for _ in 0..200 {
        tasks.spawn(count_visits(client.clone(), config.clone()));
    }
    let mut total = 0;
    while !tasks.is_empty() {
        tokio::select! {
            Some(count) = tasks.join_next() => total += count??,
            Some(update) = updates.next() => {
                let update = update?;
                cache.send_modify(|cache| update.apply_to(cache));
            }
            () = registration.lost() => return Err("the registration was lost".into()),
        }
    }
    println!("counted {total}");
    Ok(registration.release().await?)
}

async fn count_visits(client: AsyncClient, config: Config) -> Result<u64, Error> {
    let mut count = 0;
    while !config.borrow().contains_key(&b"config/stop"[..]) {
        client.increment(b"visits", 1).await?;
        count += 1;
    }
    Ok(count)
}

/// Only one instance of the service runs a job at a time.
async fn run_jobs(client: AsyncClient, config: Config) -> Result<u64, Error> {
    while !config.borrow().contains_key(&b"config/stop"[..]) {
        let lock = client.lock("job", "", TTL).await?;
        let token = lock.token().to_string();
        tokio::select! {
            biased;
            () = lock.lost() => return Err("the lock was lost".into()),
            result = client.put(b"last-job", token.as_bytes()) => { result?; }
        }
        lock.release().await?;
    }
    Ok(0)
}
