//! A local cache of a key range, kept up to date by a watch.
//!
//! ```sh
//! cargo run --example cache -- 127.0.0.1:3111,127.0.0.1:3112,127.0.0.1:3113
//! ```
//!
//! The program scans the keys under `config/` once and then watches them, so reading from the cache
//! needs no request. The watch starts at the log entry after the scan's read index, so no write is
//! missed in between. If a node fails, the watch resumes on another node. The keys are scanned
//! again only if the watch has been disconnected for so long that no node retains the missed
//! events.

use std::collections::BTreeMap;
use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use raft_node::client::{
    Client, ClientError, Endpoint, KeyEvent, KeyEventKind, Options, Watch, WatchError,
};
use raft_node::kv::{KeyRange, Scan};

const PREFIX: &[u8] = b"config/";

/// The keys under [`PREFIX`], as of a single log index.
struct Cache {
    options: Options,
    watch: Watch,
    values: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Cache {
    fn open(options: Options) -> Result<Cache, Box<dyn Error>> {
        let mut client = Client::new(options.clone());
        let (mut values, mut next_index) = (BTreeMap::new(), None);
        for page in client.pages(&Scan { prefix: PREFIX, ..Scan::ALL })? {
            let page = page?;
            next_index = Some(page.read_index.next());
            for record in page.answer.records {
                values.insert(record.key, record.value.unwrap_or_default());
            }
        }
        let watch = Watch::open(options.clone(), KeyRange::prefix(PREFIX), next_index)?;
        Ok(Cache { options, watch, values })
    }

    /// Waits up to `max_wait` for the next batch of events, and applies it.
    fn update(&mut self, max_wait: Duration) -> Result<(), Box<dyn Error>> {
        match self.watch.next(max_wait) {
            Ok(batch) => {
                for KeyEvent { key, kind, .. } in batch.into_iter().flat_map(|batch| batch.events) {
                    match kind {
                        KeyEventKind::Put { value, .. } => drop(self.values.insert(key, value)),
                        KeyEventKind::Deleted | KeyEventKind::Expired => {
                            self.values.remove(&key);
                        }
                    }
                }
            }
            // The missed events are no longer available, so rebuild the cache.
            Err(WatchError::Gone { .. } | WatchError::Anew) => {
                *self = Cache::open(self.options.clone())?;
            }
            Err(WatchError::Failed(error)) => eprintln!("the cache may be stale: {error}"),
        }
        Ok(())
    }
}

fn main() -> Result<(), Box<dyn Error>> {
    let nodes = std::env::args().nth(1).ok_or("usage: cache HOST:PORT,HOST:PORT,...")?;
    let endpoints = nodes.split(',').map(Endpoint::parse).collect::<Result<Vec<_>, _>>()?;
    let options = Options::new(endpoints);

    let mut cache = Cache::open(options.clone())?;
    let writer = thread::spawn(move || -> Result<(), ClientError> {
        let mut client = Client::new(options);
        for level in ["warn", "info", "debug"] {
            client.put(b"config/log-level", level.as_bytes())?;
        }
        Ok(())
    });
    let start = Instant::now();
    while cache.values.get(&b"config/log-level"[..]).is_none_or(|value| value != b"debug") {
        cache.update(Duration::from_secs(1))?;
        assert!(start.elapsed() < Duration::from_secs(30), "no change was reported");
    }
    writer.join().map_err(|_| "the writer has panicked")??;
    println!("{} key(s), the log level is debug", cache.values.len());
    Ok(())
}
