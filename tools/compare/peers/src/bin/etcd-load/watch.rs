//! Measures how long a put takes until all watches of its key have reported it.
//!
//! All watches are on one key, and only one put is in flight at a time. Each watch gets one event
//! per put, so a put has reached all watches whenever the total event count is a multiple of the
//! number of watches.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::{self, StreamExt};
use tonic::transport::Channel;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

use crate::{Error, Latencies, LoadPlan, PUT, PutRequest, RangeRequest, VALUE_BYTES, call};

const KEY: Bytes = Bytes::from_static(b"bench:watched");

/// After this time, an event counts as lost.
const EVENT_TIMEOUT: Duration = Duration::from_secs(30);

// The messages of etcd's API, with only the fields that are needed here.

#[derive(Clone, PartialEq, Message)]
struct WatchRequest {
    /// A `WatchCreateRequest` has its key in the same field as a `RangeRequest`, so that type is
    /// reused.
    #[prost(message, optional, tag = "1")]
    create_request: Option<RangeRequest>,
}

#[derive(Clone, PartialEq, Message)]
struct WatchResponse {
    #[prost(bool, tag = "4")]
    canceled: bool,
    /// The events are only counted, so they aren't decoded.
    #[prost(bytes = "bytes", repeated, tag = "11")]
    events: Vec<Bytes>,
}

/// A set of open watches on one key.
pub struct Watchers {
    /// Yields, for each put, the time at which the last watch received it.
    reached: UnboundedReceiver<Instant>,
}

/// Counts the events of all watches.
struct EventCounter {
    watches: usize,
    events: AtomicUsize,
    reached: UnboundedSender<Instant>,
}

/// Opens a stream for each client, with `depth` watches on it.
pub async fn open(
    connections: &[Channel],
    clients: usize,
    depth: usize,
) -> Result<Watchers, Error> {
    let (sender, reached) = unbounded_channel();
    let counter =
        EventCounter { watches: clients * depth, events: AtomicUsize::new(0), reached: sender };
    let counter = Arc::new(counter);
    for connection in connections.iter().cycle().take(clients) {
        let create = WatchRequest { create_request: Some(RangeRequest { key: KEY }) };
        // Keep the request stream open after the last request, as a real client does.
        let requests = tokio_stream::iter(vec![create; depth]).chain(tokio_stream::pending());
        let mut client = Grpc::new(connection.clone());
        client.ready().await?;
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let codec = ProstCodec::<WatchRequest, WatchResponse>::default();
        let mut stream = client.streaming(Request::new(requests), path, codec).await?.into_inner();
        for _ in 0..depth {
            let created = stream.message().await?.filter(|response| !response.canceled);
            created.ok_or("a watch was rejected")?;
        }
        tokio::spawn(count_events(stream, Arc::clone(&counter)));
    }
    Ok(Watchers { reached })
}

/// Adds the events of one stream to `counter`, until the stream or the measurement ends.
async fn count_events(mut stream: Streaming<WatchResponse>, counter: Arc<EventCounter>) {
    while let Ok(Some(message)) = stream.message().await {
        for _ in message.events {
            let events = counter.events.fetch_add(1, Ordering::Relaxed) + 1;
            let has_reached_all = events.is_multiple_of(counter.watches);
            if has_reached_all && counter.reached.send(Instant::now()).is_err() {
                return;
            }
        }
    }
}

impl Watchers {
    /// Sends puts until the run is over, each after the previous one has reached all watches.
    /// Returns the latencies.
    pub async fn run_puts(
        mut self,
        connection: Channel,
        plan: &LoadPlan,
    ) -> Result<Latencies, Error> {
        let mut client = Grpc::new(connection);
        let put = PutRequest { key: KEY, value: vec![b'v'; VALUE_BYTES].into() };
        let mut latencies = Vec::new();
        while Instant::now() < plan.end {
            let start = Instant::now();
            call(&mut client, PUT, put.clone()).await?;
            let delivered_at = timeout(EVENT_TIMEOUT, self.reached.recv()).await.ok().flatten();
            let delivered_at = delivered_at.ok_or("a put hasn't reached all watches")?;
            latencies.push(delivered_at - start);
        }
        Ok(latencies)
    }
}
