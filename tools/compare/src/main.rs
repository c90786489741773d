//! A gRPC load generator for servers of the etcd API. It prints the same statistics as
//! `raft-ctl bench`.
//!
//! The load is a closed loop: each client keeps `--depth` requests in flight. Clients share HTTP/2
//! connections, as etcd's own clients do.

mod watch;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use clap::{Parser, ValueEnum};
use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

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

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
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

#[derive(Parser, Debug)]
#[command(about = "Puts load on etcd or raft-gate")]
struct Args {
    #[arg(value_enum)]
    operation: Operation,
    /// host:port of the gate or member that gets all requests; etcd's leader saves a forwarding hop
    #[arg(long)]
    endpoint: String,
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Requests in flight per client, or watches per stream
    #[arg(long, default_value_t = 1)]
    depth: usize,
    /// HTTP/2 connections that the clients share
    #[arg(long, default_value_t = 16)]
    connections: usize,
    #[arg(long, default_value_t = 100_000)]
    keys: u64,
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    /// Seconds of warm-up before the measurement
    #[arg(long, default_value_t = 1.0)]
    warm_up: f64,
}

/// The results of a sequence of requests.
#[derive(Default)]
struct RunStats {
    /// The latencies, in microseconds, of the requests that completed in the measurement window.
    latencies: Vec<u32>,
    errors: u64,
}

/// The state shared by all workers.
struct LoadPlan {
    args: Args,
    measured_from: Instant,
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
        let measured_from = Instant::now() + Duration::from_secs_f64(args.warm_up);
        let end = measured_from + Duration::from_secs_f64(args.seconds);
        LoadPlan { args, measured_from, end, order, next: AtomicUsize::new(0) }
    }

    /// Returns the next key, or `None` when the run is over.
    fn next_key(&self, rng_state: &mut u64) -> Option<u64> {
        if self.args.operation == Operation::Fill {
            return self.order.get(self.next.fetch_add(1, Ordering::Relaxed)).copied();
        }
        // Marsaglia: Xorshift RNGs, 2003.
        *rng_state ^= *rng_state << 13;
        *rng_state ^= *rng_state >> 7;
        *rng_state ^= *rng_state << 17;
        (Instant::now() < self.end).then(|| *rng_state % self.args.keys)
    }

    /// Whether a request that completes at `now` is included in the results.
    fn is_measured(&self, now: Instant) -> bool {
        self.args.operation == Operation::Fill || (self.measured_from..self.end).contains(&now)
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
async fn run_worker(channel: Channel, plan: Arc<LoadPlan>, worker_id: u64) -> RunStats {
    let mut channel = Grpc::new(channel);
    let mut stats = RunStats::default();
    let mut rng_state = 0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(worker_id + 1);
    let value: Bytes =
        (0..plan.args.value_size).map(|i| (i as u64 * rng_state >> 32) as u8).collect();
    while let Some(key) = plan.next_key(&mut rng_state) {
        let key = Bytes::from(format!("bench:{key:010}"));
        let start = Instant::now();
        let succeeded = match plan.args.operation {
            Operation::Get => {
                let response =
                    call(&mut channel, "/etcdserverpb.KV/Range", RangeRequest { key }).await;
                response.is_ok_and(|response| response.count == 1)
            }
            Operation::Put | Operation::Fill | Operation::Watch => {
                let put = PutRequest { key, value: value.clone() };
                call(&mut channel, PUT, put).await.is_ok()
            }
        };
        let now = Instant::now();
        if !succeeded {
            stats.errors += 1;
        } else if plan.is_measured(now) {
            stats.latencies.push((now - start).as_micros() as u32);
        }
    }
    stats
}

/// Runs the workers of all clients, and merges their results.
async fn run_workers(connections: &[Channel], plan: &Arc<LoadPlan>) -> Result<RunStats, Error> {
    let tasks: Vec<_> = (0..plan.args.clients * plan.args.depth)
        .map(|worker_id| {
            let client = connections[worker_id % connections.len()].clone();
            tokio::spawn(run_worker(client, Arc::clone(plan), worker_id as u64))
        })
        .collect();
    let mut total = RunStats::default();
    for task in tasks {
        let stats = task.await?;
        total.latencies.extend(stats.latencies);
        total.errors += stats.errors;
    }
    Ok(total)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let args = Args::parse();
    let endpoint = Endpoint::from_shared(format!("http://{}", args.endpoint))?.tcp_nodelay(true);
    let mut connections = Vec::new();
    for _ in 0..args.connections.clamp(1, args.clients) {
        connections.push(endpoint.connect().await?);
    }
    let mut watchers = None;
    if args.operation == Operation::Watch {
        watchers = Some(watch::open(&connections, args.clients, args.depth).await?);
    }
    let plan = Arc::new(LoadPlan::new(args));
    let start = Instant::now();
    let mut total = match watchers {
        Some(watchers) => watchers.run_puts(endpoint.connect().await?, &plan).await?,
        None => run_workers(&connections, &plan).await?,
    };
    let seconds = match plan.args.operation {
        Operation::Fill => start.elapsed().as_secs_f64(),
        Operation::Put | Operation::Get | Operation::Watch => plan.args.seconds,
    };
    println!("{}", build_report(&plan.args, &mut total, seconds)?);
    Ok(())
}

/// Builds the report, with the same keys as `raft-ctl bench --json`.
fn build_report(
    args: &Args,
    stats: &mut RunStats,
    seconds: f64,
) -> Result<serde_json::Value, &'static str> {
    stats.latencies.sort_unstable();
    let last = stats.latencies.len().checked_sub(1).ok_or("no request succeeded")?;
    let quantile = |fraction: f64| stats.latencies[(last as f64 * fraction).round() as usize];
    Ok(serde_json::json!({
        "v": 1,
        "system": "etcd",
        "op": format!("{:?}", args.operation).to_lowercase(),
        "clients": args.clients,
        "depth": args.depth,
        "value_size": args.value_size,
        "keys": args.keys,
        "seconds": seconds,
        "ops_per_second": stats.latencies.len() as f64 / seconds,
        "p50_us": quantile(0.5),
        "p90_us": quantile(0.9),
        "p99_us": quantile(0.99),
        "p999_us": quantile(0.999),
        "max_us": stats.latencies[last],
        "errors": stats.errors,
    }))
}
