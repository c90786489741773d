//! The request body of an etcd call, with read-ahead for streaming calls.
//!
//! Go clients send each request of a stream in a separate frame of as few as 7 bytes. The HTTP/2
//! library counts an unread frame as 256 bytes, and closes a connection that has 8 MiB of them,
//! long before flow control slows the client down. So a task *reads ahead*: it takes the frames of
//! a stream as they arrive, coalesces them into chunks of a few KiB, and queues the chunks for the
//! call.
//!
//! Queued chunks count against a per-stream limit and a gate-wide limit. Beyond either limit, the
//! task queues one more chunk, and continues only when the call has consumed it.

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use raft_commands::etcd::error::EtcdError;
use tokio::sync::{mpsc, oneshot};

use super::request_reader::malformed_request;
use crate::etcd::quota::{Permit, Quota};

/// The read-ahead limit per stream. It fits the requests for the gate's maximum number of watches.
const MAX_STREAM_BYTES: usize = 16 << 20;

/// No further frame is appended to a chunk of this size.
const CHUNK_BYTES: usize = 4 << 10;

/// A source of frames: hyper's request body, or a test double.
trait FrameSource: hyper::body::Body<Data = Bytes, Error: Display> + Unpin {}

impl<B: hyper::body::Body<Data = Bytes, Error: Display> + Unpin> FrameSource for B {}

/// The body of a request.
pub(super) enum IncomingBody {
    /// The call reads the frames itself. Every body starts in this state.
    Direct(Incoming),
    /// A task reads the frames, and the call gets them from its queue.
    ReadAhead(mpsc::UnboundedReceiver<Result<BodyChunk, EtcdError>>),
}

/// Frames that were read ahead.
pub(super) struct BodyChunk {
    bytes: Bytes,
    _reservation: Reservation,
}

/// What a chunk holds until the call consumes it.
enum Reservation {
    /// The chunk's share of the per-stream and gate-wide memory budgets.
    Granted { _stream_permit: Permit, _gate_permit: Permit },
    /// One of the limits was reached. The task waits until this sender is dropped.
    OverLimit { _consumed_tx: oneshot::Sender<()> },
}

impl IncomingBody {
    /// The body's length, if the client has declared it and nothing was read ahead.
    pub(super) fn content_length(&self) -> Option<u64> {
        match self {
            IncomingBody::Direct(body) => body.size_hint().exact(),
            IncomingBody::ReadAhead(_) => None,
        }
    }

    /// Starts reading ahead. `gate_quota` is the read-ahead memory that all streams of the gate
    /// share.
    pub(super) fn read_ahead(self, gate_quota: &Arc<Quota>) -> IncomingBody {
        let IncomingBody::Direct(body) = self else { return self };
        let (sender, receiver) = mpsc::unbounded_channel();
        let gate_quota = Arc::clone(gate_quota);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                // The call has ended, and has dropped the receiver.
                () = sender.closed() => {}
                result = queue_chunks(body, &gate_quota, &sender) => {
                    if let Err(error) = result {
                        let _ = sender.send(Err(error));
                    }
                }
            }
        });
        IncomingBody::ReadAhead(receiver)
    }

    /// The next bytes, or `None` at the end.
    pub(super) async fn next_chunk(&mut self) -> Result<Option<Bytes>, EtcdError> {
        match self {
            IncomingBody::Direct(body) => next_frame(body).await,
            IncomingBody::ReadAhead(receiver) => {
                Ok(receiver.recv().await.transpose()?.map(|chunk| chunk.bytes))
            }
        }
    }
}

async fn next_frame(body: &mut impl FrameSource) -> Result<Option<Bytes>, EtcdError> {
    let frame = body.frame().await.transpose().map_err(malformed_request)?;
    // Trailers count as an empty frame.
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// The read-ahead task: queues the body as chunks until it ends.
async fn queue_chunks(
    mut body: impl FrameSource,
    gate_quota: &Arc<Quota>,
    sender: &mpsc::UnboundedSender<Result<BodyChunk, EtcdError>>,
) -> Result<(), EtcdError> {
    let stream_quota = Quota::new(MAX_STREAM_BYTES);
    while let Some(first_frame) = next_frame(&mut body).await? {
        let bytes = coalesce_frames(&first_frame, &mut body)?;
        // A frame would keep the connection's whole buffer alive while this task waits.
        drop(first_frame);
        let memory_bytes = bytes.len() + size_of::<BodyChunk>();
        // A send fails only when the call has ended, which ends this task, too.
        let send =
            |reservation| drop(sender.send(Ok(BodyChunk { bytes, _reservation: reservation })));
        let permits = stream_quota
            .try_acquire_many(memory_bytes)
            .zip(gate_quota.try_acquire_many(memory_bytes));
        if let Some((stream_permit, gate_permit)) = permits {
            send(Reservation::Granted { _stream_permit: stream_permit, _gate_permit: gate_permit });
        } else {
            let (consumed_tx, consumed_rx) = oneshot::channel();
            send(Reservation::OverLimit { _consumed_tx: consumed_tx });
            // Nothing is sent on this channel: the wait ends when the chunk is dropped.
            let _ = consumed_rx.await;
        }
    }
    Ok(())
}

/// Concatenates `first` with the frames that have already arrived after it.
fn coalesce_frames(first: &[u8], body: &mut impl FrameSource) -> Result<Bytes, EtcdError> {
    let mut bytes = first.to_vec();
    while bytes.len() < CHUNK_BYTES {
        let Some(result) = next_frame(body).now_or_never() else { break };
        let Some(frame) = result? else { break };
        bytes.extend_from_slice(&frame);
    }
    // This frees the spare capacity, which no quota counts.
    Ok(bytes.into_boxed_slice().into())
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::pin::pin;

    use futures_util::stream;
    use http_body_util::StreamBody;
    use hyper::body::Frame;

    use super::*;

    #[test]
    fn exhausted_quota_limits_read_ahead_without_losing_data() {
        let sent: Vec<u8> = (0..=u8::MAX).cycle().take(10 * CHUNK_BYTES).collect();
        let frame = |bytes| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(bytes)));
        let body = StreamBody::new(stream::iter(sent.chunks(8).map(frame)));
        let two_chunk_quota = Quota::new(2 * (CHUNK_BYTES + size_of::<BodyChunk>()));
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let mut reader = pin!(queue_chunks(body, &two_chunk_quota, &sender));
        let mut received = Vec::new();
        let mut is_done = false;
        while !is_done {
            is_done = reader.as_mut().now_or_never().is_some();
            assert!((1..=3).contains(&receiver.len()), "{} chunks are queued", receiver.len());
            while let Ok(chunk) = receiver.try_recv() {
                received.extend_from_slice(&chunk.unwrap().bytes);
            }
        }
        assert!(received == sent);
        assert_eq!(two_chunk_quota.in_use(), 0);
    }
}
