//! The command line, and the requests that follow from it.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::Result;
use crate::protocol::{Operation, Request};

const USAGE: &str = "usage: socket-load redis|valkey|zookeeper PORT \
    fill|put|get|sync-get|mixed|lpush|hset|script CLIENTS DEPTH KEYS SECONDS [PROMPTED_PORT...]";

/// In the mixed work, one of this many requests is a write.
const REQUESTS_PER_WRITE: u64 = 10;

pub enum Server {
    Redis,
    /// Each write is followed by `WAITAOF`.
    Valkey,
    ZooKeeper,
}

enum Work {
    /// Creates each key once, however long that takes.
    Fill,
    Only(Operation),
    Mixed,
}

pub struct Plan {
    pub server: Server,
    pub port: u16,
    pub clients: usize,
    /// The requests that each client keeps in flight.
    pub depth: usize,
    pub duration: Duration,
    /// The replicas that get [`prompts`](crate::prompts).
    pub prompted_ports: Vec<u16>,
    work: Work,
    keys: u64,
}

impl Plan {
    pub fn from_arguments() -> Result<Plan> {
        let words: Vec<String> = std::env::args().skip(1).collect();
        let [server, port, work, clients, depth, keys, seconds, prompted @ ..] = &words[..] else {
            return Err(USAGE.into());
        };
        let server = match server.as_str() {
            "redis" => Server::Redis,
            "valkey" => Server::Valkey,
            "zookeeper" => Server::ZooKeeper,
            _ => return Err(USAGE.into()),
        };
        let work = match work.as_str() {
            "fill" => Work::Fill,
            "mixed" => Work::Mixed,
            "put" => Work::Only(Operation::Put),
            "get" => Work::Only(Operation::Get),
            "sync-get" => Work::Only(Operation::SyncGet),
            "lpush" => Work::Only(Operation::Push),
            "hset" => Work::Only(Operation::SetField),
            "script" => Work::Only(Operation::Script),
            _ => return Err(USAGE.into()),
        };
        let duration = match work {
            Work::Fill => Duration::MAX,
            _ => Duration::try_from_secs_f64(seconds.parse()?)?,
        };
        Ok(Plan {
            server,
            port: port.parse()?,
            clients: clients.parse()?,
            depth: depth.parse()?,
            duration,
            prompted_ports: prompted.iter().map(|port| Ok(port.parse()?)).collect::<Result<_>>()?,
            work,
            keys: keys.parse()?,
        })
    }

    pub fn is_fill(&self) -> bool {
        matches!(self.work, Work::Fill)
    }

    /// The request with this number, which is the same for every server. `None` after a fill.
    pub fn request(&self, number: u64) -> Option<Request> {
        let mut hasher = DefaultHasher::new();
        number.hash(&mut hasher);
        let random = hasher.finish();
        let operation = match self.work {
            Work::Fill if number >= self.keys => return None,
            Work::Fill => return Some(Request { operation: Operation::Create, key: number }),
            Work::Only(operation) => operation,
            Work::Mixed if (random / self.keys).is_multiple_of(REQUESTS_PER_WRITE) => {
                Operation::Put
            }
            Work::Mixed => Operation::Get,
        };
        Some(Request { operation, key: random % self.keys })
    }
}
