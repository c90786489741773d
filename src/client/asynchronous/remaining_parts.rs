//! Streams the rest of a large response, which the caller reads at its own pace.

use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use raft_wire::{Reply, ReplyBody};
use tokio::task::yield_now;
use tokio::time::timeout;

use super::task::AsyncSocket;
use crate::ReplyReader;
use crate::dispatcher::DetachedConnection;

/// The outstanding parts of a response, which arrive on a dedicated connection. Dropping this value
/// closes the connection, and the node then discards the response.
#[derive(Debug)]
pub struct RemainingParts {
    /// `None` after the last part.
    pub(super) detached: Option<Box<DetachedConnection<AsyncSocket>>>,
    /// How long to wait for more data from the node.
    pub(super) idle_timeout: Duration,
}

impl RemainingParts {
    /// Reads the next part.
    ///
    /// # Errors
    ///
    /// If no part remains, the connection is lost, or the node aborts the response. No other node
    /// can resume it.
    pub async fn next(&mut self) -> io::Result<Bytes> {
        // The socket of a fast node never blocks, and other tasks need the thread, too.
        yield_now().await;
        match self.next_reply().await? {
            ReplyBody::Part { answer, .. } => Ok(answer),
            ReplyBody::Answer { answer, .. } => {
                self.detached = None;
                Ok(answer)
            }
            ReplyBody::Refused { text, .. } => Err(io::Error::other(text)),
            _ => Err(ErrorKind::InvalidData.into()),
        }
    }

    pub(super) async fn next_reply(&mut self) -> io::Result<ReplyBody> {
        let detached = self.detached.as_mut().ok_or(ErrorKind::UnexpectedEof)?;
        loop {
            match ReplyReader::until_blocked().read(&mut detached.connection) {
                Ok(Some(Reply { id, body })) if id == detached.request_id => return Ok(body),
                // A reply to another request, which was resent on a new connection.
                Ok(Some(_)) => {}
                Ok(None) => {
                    let readable = detached.connection.socket().readable();
                    timeout(self.idle_timeout, readable).await??;
                }
                Err(_) => return Err(ErrorKind::ConnectionReset.into()),
            }
        }
    }
}
