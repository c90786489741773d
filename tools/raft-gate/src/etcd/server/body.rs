//! The bytes that a client sends in a call.
//!
//! Go clients send each request of a stream in a frame of its own, of as few as 7 bytes. The HTTP/2 library
//! counts an unread frame as 256 bytes, and ends a connection that has 8 MiB of those, long before flow
//! control slows the client down. So a task *reads ahead*: it takes the frames of a stream as they come,
//! packs them into *pieces* of a few KiB, and queues those for the call.
//!
//! Queued pieces count against a limit of the stream and one of the gate. Beyond either limit, the task
//! queues one more piece, and reads on only when the call has taken that.

use std::fmt::Display;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use raft_commands::etcd::problem::Problem;
use tokio::sync::{mpsc, oneshot};

use super::requests::malformed;
use crate::etcd::quota::{Permit, Quota};

/// How far a stream is read ahead. That is room for the requests of as many watches as a gate can have.
const MAX_STREAM_BYTES: usize = 16 << 20;

/// A piece of this length takes no further frame.
const PIECE_BYTES: usize = 4 << 10;

/// A source of frames: hyper's body of a request, or that of a test.
trait Frames: hyper::body::Body<Data = Bytes, Error: Display> + Unpin {}

impl<B: hyper::body::Body<Data = Bytes, Error: Display> + Unpin> Frames for B {}

/// The body of a request.
pub(super) enum Body {
    /// The call reads the frames itself. Every body begins so.
    Direct(Incoming),
    /// A task reads the frames, and the call gets them from its queue.
    ReadAhead(mpsc::UnboundedReceiver<Result<Piece, Problem>>),
}

/// Frames that were read ahead.
pub(super) struct Piece {
    bytes: Bytes,
    _room: Room,
}

/// What a piece holds until the call takes it.
enum Room {
    /// Its share of the memory of its stream, and of that of the gate.
    Reserved { _of_stream: Permit, _of_gate: Permit },
    /// One of the limits was reached. The task waits until this sender is dropped.
    Lacking { _taken: oneshot::Sender<()> },
}

impl Body {
    /// Its length, if the client has told it and nothing was read ahead.
    pub(super) fn length(&self) -> Option<u64> {
        match self {
            Body::Direct(body) => body.size_hint().exact(),
            Body::ReadAhead(_) => None,
        }
    }

    /// Begins to read ahead, within the memory that all streams of the gate have for that.
    pub(super) fn read_ahead(self, gate_bytes: &Arc<Quota>) -> Body {
        let Body::Direct(body) = self else { return self };
        let (pieces, receiver) = mpsc::unbounded_channel();
        let gate_bytes = Arc::clone(gate_bytes);
        tokio::spawn(async move {
            tokio::select! {
                biased;
                // The call has ended, and has dropped the receiver.
                () = pieces.closed() => {}
                read = queue_pieces(body, &gate_bytes, &pieces) => {
                    if let Err(problem) = read {
                        let _ = pieces.send(Err(problem));
                    }
                }
            }
        });
        Body::ReadAhead(receiver)
    }

    /// The next bytes, or `None` at the end.
    pub(super) async fn next_piece(&mut self) -> Result<Option<Bytes>, Problem> {
        match self {
            Body::Direct(body) => next_frame(body).await,
            Body::ReadAhead(pieces) => {
                Ok(pieces.recv().await.transpose()?.map(|piece| piece.bytes))
            }
        }
    }
}

async fn next_frame(body: &mut impl Frames) -> Result<Option<Bytes>, Problem> {
    let frame = body.frame().await.transpose().map_err(malformed)?;
    // Trailers count as an empty frame.
    Ok(frame.map(|frame| frame.into_data().unwrap_or_default()))
}

/// The task that reads ahead: it queues the body as pieces, until the body ends.
async fn queue_pieces(
    mut body: impl Frames,
    gate_bytes: &Arc<Quota>,
    pieces: &mpsc::UnboundedSender<Result<Piece, Problem>>,
) -> Result<(), Problem> {
    let stream_bytes = Quota::new(MAX_STREAM_BYTES);
    while let Some(first) = next_frame(&mut body).await? {
        let bytes = pack(&first, &mut body)?;
        // A frame would keep the connection's whole buffer alive while this task waits.
        drop(first);
        let cost = bytes.len() + size_of::<Piece>();
        // A send fails only when the call has ended, which ends this task, too.
        let send = |room| drop(pieces.send(Ok(Piece { bytes, _room: room })));
        let permits = stream_bytes.take_many(cost).zip(gate_bytes.take_many(cost));
        if let Some((of_stream, of_gate)) = permits {
            send(Room::Reserved { _of_stream: of_stream, _of_gate: of_gate });
        } else {
            let (taken, is_taken) = oneshot::channel();
            send(Room::Lacking { _taken: taken });
            // Nothing is sent on this channel: the wait ends when the piece is dropped.
            let _ = is_taken.await;
        }
    }
    Ok(())
}

/// Joins a frame with those that have arrived after it.
fn pack(first: &[u8], body: &mut impl Frames) -> Result<Bytes, Problem> {
    let mut bytes = first.to_vec();
    while bytes.len() < PIECE_BYTES {
        let Some(arrived) = next_frame(body).now_or_never() else { break };
        let Some(frame) = arrived? else { break };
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
    fn without_room_it_reads_one_piece_at_a_time_and_loses_nothing() {
        let sent: Vec<u8> = (0..=u8::MAX).cycle().take(10 * PIECE_BYTES).collect();
        let frame = |bytes| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(bytes)));
        let body = StreamBody::new(stream::iter(sent.chunks(8).map(frame)));
        let room_for_two = Quota::new(2 * (PIECE_BYTES + size_of::<Piece>()));
        let (pieces, mut receiver) = mpsc::unbounded_channel();
        let mut reader = pin!(queue_pieces(body, &room_for_two, &pieces));
        let mut received = Vec::new();
        let mut is_done = false;
        while !is_done {
            is_done = reader.as_mut().now_or_never().is_some();
            assert!((1..=3).contains(&receiver.len()), "{} pieces wait", receiver.len());
            while let Ok(piece) = receiver.try_recv() {
                received.extend_from_slice(&piece.unwrap().bytes);
            }
        }
        assert!(received == sent);
        assert_eq!(room_for_two.taken(), 0);
    }
}
