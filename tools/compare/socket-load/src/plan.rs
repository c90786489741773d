//! Parses the command line, and generates the requests of the chosen workload.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use crate::Result;
use crate::protocol::{Operation, Request};

const USAGE: &str = "usage: socket-load redis|valkey|zookeeper PORT \
    fill|put|get|sync-get|mixed|lpush|hset|script CLIENTS DEPTH KEYS SECONDS [PROMPTED_PORT...]";

/// In the mixed workload, one in this many requests is a write.
const REQUESTS_PER_WRITE: u64 = 10;

pub enum ServerKind {
    Redis,
    /// Each write is followed by `WAITAOF`.
    Valkey,
    ZooKeeper,
}

enum Workload {
    /// Creates each key once, however long that takes.
    Fill,
    Only(Operation),
    Mixed,
}

pub struct LoadPlan {
    pub server: ServerKind,
    pub port: u16,
    pub clients: usize,
    /// The number of requests that each client keeps in flight.
    pub depth: usize,
    pub duration: Duration,
    /// The ports of the replicas that are prompted for acknowledgements; see
    /// [`prompts`](crate::prompts).
    pub prompted_ports: Vec<u16>,
    workload: Workload,
    /// The number of distinct keys.
    keys: u64,
}

impl LoadPlan {
    pub fn from_args() -> Result<LoadPlan> {
        let args: Vec<String> = std::env::args().skip(1).collect();
        let [server, port, workload, clients, depth, keys, seconds, replica_ports @ ..] = &args[..]
        else {
            return Err(USAGE.into());
        };
        let server = match server.as_str() {
            "redis" => ServerKind::Redis,
            "valkey" => ServerKind::Valkey,
            "zookeeper" => ServerKind::ZooKeeper,
            _ => return Err(USAGE.into()),
        };
        let workload = match workload.as_str() {
            "fill" => Workload::Fill,
            "mixed" => Workload::Mixed,
            "put" => Workload::Only(Operation::Put),
            "get" => Workload::Only(Operation::Get),
            "sync-get" => Workload::Only(Operation::SyncGet),
            "lpush" => Workload::Only(Operation::Push),
            "hset" => Workload::Only(Operation::SetField),
            "script" => Workload::Only(Operation::Script),
            _ => return Err(USAGE.into()),
        };
        let duration = match workload {
            Workload::Fill => Duration::MAX,
            _ => Duration::try_from_secs_f64(seconds.parse()?)?,
        };
        Ok(LoadPlan {
            server,
            port: port.parse()?,
            clients: clients.parse()?,
            depth: depth.parse()?,
            duration,
            prompted_ports: replica_ports
                .iter()
                .map(|port| Ok(port.parse()?))
                .collect::<Result<_>>()?,
            workload,
            keys: keys.parse()?,
        })
    }

    pub fn is_fill(&self) -> bool {
        matches!(self.workload, Workload::Fill)
    }

    /// Returns the request with sequence number `seq`, which is the same for every server, or
    /// `None` once a fill is complete.
    pub fn request(&self, seq: u64) -> Option<Request> {
        let mut hasher = DefaultHasher::new();
        seq.hash(&mut hasher);
        let random = hasher.finish();
        let operation = match self.workload {
            Workload::Fill if seq >= self.keys => return None,
            Workload::Fill => return Some(Request { operation: Operation::Create, key: seq }),
            Workload::Only(operation) => operation,
            // The remainder picks the key, so the quotient is used to pick the operation
            // independently.
            Workload::Mixed if (random / self.keys).is_multiple_of(REQUESTS_PER_WRITE) => {
                Operation::Put
            }
            Workload::Mixed => Operation::Get,
        };
        Some(Request { operation, key: random % self.keys })
    }
}
