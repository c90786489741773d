//! Loads a server of the etcd API on loopback over gRPC, and prints the results as JSON. Exits with
//! an error if a request fails.
//!
//! The load is a closed loop: each client keeps `DEPTH` requests in flight. Clients share HTTP/2
//! connections, as etcd's own clients do.

mod watch;

use std::env;
use std::hash::{BuildHasher, RandomState};
use std::num::{NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

const USAGE: &str = "expected: put|get|fill|watch PORT CLIENTS DEPTH KEYS SECONDS";
const MAX_CONNECTIONS: usize = 16;
const VALUE_BYTES: usize = 256;
const PUT: &str = "/etcdserverpb.KV/Put";

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The fields of etcd's `PutRequest` (rpc.proto) that are used here.
#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// A linearizable read of one key.
#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

/// The response to either request. Only the number of keys found is decoded.
#[derive(Clone, PartialEq, Message)]
struct Response {
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Write random keys
    Put,
    /// Read random keys, linearizably
    Get,
    /// Write each key once, in random order, however long that takes
    Fill,
    /// Write one key, and wait until the watches of all clients have reported it
    Watch,
}

struct Args {
    operation: Operation,
    port: u16,
    clients: usize,
    /// Requests in flight per client, or watches per stream.
    depth: usize,
    keys: u64,
    duration: Duration,
}

impl Args {
    fn parse() -> Result<Self, Error> {
        let args: Vec<String> = env::args().skip(1).collect();
        let [operation, port, clients, depth, keys, seconds] = args.as_array().ok_or(USAGE)?;
        Ok(Self {
            operation: match operation.as_str() {
                "put" => Operation::Put,
                "get" => Operation::Get,
                "fill" => Operation::Fill,
                "watch" => Operation::Watch,
                _ => return Err(USAGE.into()),
            },
            port: port.parse()?,
            clients: clients.parse::<NonZeroUsize>()?.get(),
            depth: depth.parse::<NonZeroUsize>()?.get(),
            keys: keys.parse::<NonZeroU64>()?.get(),
            duration: Duration::try_from_secs_f64(seconds.parse()?)?,
        })
    }
}

type Latencies = Vec<Duration>;

/// The state shared by all workers.
struct LoadPlan {
    args: Args,
    end: Instant,
    /// The shuffled keys of a fill, and the index of the next one to write.
    order: Vec<u64>,
    next: AtomicUsize,
}

impl LoadPlan {
    fn new(args: Args) -> LoadPlan {
        let keys = if args.operation == Operation::Fill { args.keys } else { 0 };
        let (mut order, hasher) = (Vec::from_iter(0..keys), RandomState::new());
        order.sort_by_cached_key(|key| hasher.hash_one(key));
        let end = Instant::now() + args.duration;
        LoadPlan { args, end, order, next: AtomicUsize::new(0) }
    }

    /// Returns the next key, or `None` when the run is over.
    fn next_key(&self, rng_state: &mut u64) -> Option<u64> {
        if self.args.operation == Operation::Fill {
            return self.order.get(self.next.fetch_add(1, Ordering::Relaxed)).copied();
        }
        (Instant::now() < self.end).then(|| raft_peers::xorshift(rng_state) % self.args.keys)
    }
}

/// Sends one request and waits for its response.
async fn call<T: Message + 'static>(
    channel: &mut Grpc<Channel>,
    method: &'static str,
    message: T,
) -> Result<Response, Status> {
    channel.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let codec = ProstCodec::<T, Response>::default();
    let path = PathAndQuery::from_static(method);
    Ok(channel.unary(Request::new(message), path, codec).await?.into_inner())
}

/// Sends requests one at a time until the run is over.
async fn run_worker(
    channel: Channel,
    plan: Arc<LoadPlan>,
    worker_id: u64,
) -> Result<Latencies, Error> {
    let mut channel = Grpc::new(channel);
    let mut latencies = Vec::new();
    let mut rng_state = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(worker_id + 1);
    let value: Bytes =
        (0..VALUE_BYTES).map(|i| (rng_state.wrapping_mul(i as u64) >> 32) as u8).collect();
    while let Some(key) = plan.next_key(&mut rng_state) {
        let key = Bytes::from(format!("bench:{key:010}"));
        let start = Instant::now();
        if plan.args.operation == Operation::Get {
            let response =
                call(&mut channel, "/etcdserverpb.KV/Range", RangeRequest { key }).await?;
            if response.count != 1 {
                return Err("a key is missing".into());
            }
        } else {
            call(&mut channel, PUT, PutRequest { key, value: value.clone() }).await?;
        }
        latencies.push(start.elapsed());
    }
    Ok(latencies)
}

/// Runs the workers of all clients, and merges their results.
async fn run_workers(connections: &[Channel], plan: &Arc<LoadPlan>) -> Result<Latencies, Error> {
    let tasks: Vec<_> = (0..plan.args.clients * plan.args.depth)
        .map(|worker_id| {
            let client = connections[worker_id % connections.len()].clone();
            tokio::spawn(run_worker(client, Arc::clone(plan), worker_id as u64))
        })
        .collect();
    let mut latencies = Vec::new();
    for task in tasks {
        latencies.extend(task.await??);
    }
    Ok(latencies)
}

async fn run(args: Args) -> Result<(), Error> {
    let url = format!("http://127.0.0.1:{}", args.port);
    let endpoint = Endpoint::from_shared(url)?.tcp_nodelay(true);
    let mut connections = Vec::new();
    for _ in 0..args.clients.min(MAX_CONNECTIONS) {
        connections.push(endpoint.connect().await?);
    }
    let mut watchers = None;
    if args.operation == Operation::Watch {
        watchers = Some(watch::open(&connections, args.clients, args.depth).await?);
    }
    let plan = Arc::new(LoadPlan::new(args));
    let start = Instant::now();
    let mut latencies = match watchers {
        Some(watchers) => watchers.run_puts(endpoint.connect().await?, &plan).await?,
        None => run_workers(&connections, &plan).await?,
    };
    let rate = latencies.len() as f64 / start.elapsed().as_secs_f64();
    latencies.sort_unstable();
    let p50 = latencies.get(latencies.len() / 2).ok_or("no request was sent")?.as_micros();
    println!(r#"{{"rate":{rate:.0},"p50_us":{p50}}}"#);
    Ok(())
}

fn main() -> Result<(), Error> {
    tokio::runtime::Runtime::new()?.block_on(run(Args::parse()?))
}
