//! A local cache of a key range, kept up to date by a watch.
//!
//! ```sh
//! cargo run --example cache -- 127.0.0.1:3111,127.0.0.1:3112,127.0.0.1:3113
//! ```
//!
//! The watch reports the current values under `config/`, and then every change, so reading from the
//! cache needs no request. If a node fails, the watch resumes on another.

use std::collections::BTreeMap;
use std::error::Error;

use raft_node::client::{AsyncClient, WatchStart};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let nodes = std::env::args().nth(1).ok_or("usage: cache HOST:PORT,HOST:PORT,...")?;
    let client = AsyncClient::connect(nodes).await?;
    client.put(b"config/log-level", b"warn").await?;

    let mut cache = BTreeMap::new();
    let mut watch = client.watch("config/", WatchStart::CurrentValues).await?;
    client.put(b"config/log-level", b"debug").await?;
    while let Some(update) = watch.next().await {
        update?.apply_to(&mut cache);
        if cache.get(&b"config/log-level"[..]).is_some_and(|level| level == b"debug") {
            break;
        }
    }
    println!("{} key(s), the log level is debug", cache.len());
    Ok(())
}
