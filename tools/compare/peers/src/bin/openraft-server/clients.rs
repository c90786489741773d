//! Reads the clients' requests, proposes them in batches, and sends the replies.

use std::any::Any;
use std::io::Write;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;
use raft_peers::{REJECTED, Result, measure_frames, split_frames};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};

use crate::{Put, Raft, TypeConfig};

const READ_BUFFER_BYTES: usize = 64 << 10;
const MAX_GROUPS_PER_BATCH: usize = 4096;

/// Requests that were read together from one client.
pub struct RequestGroup {
    frames: Bytes,
    responder: GroupResponder,
}

/// Replies to all requests of a group when its last entry is applied.
pub struct GroupResponder {
    socket: Arc<std::net::TcpStream>,
    count: usize,
}

impl<T: 'static> Responder<TypeConfig, T> for GroupResponder {
    fn on_complete(self, result: T) {
        let reply = match (&result as &dyn Any).downcast_ref::<ClientWriteResult<TypeConfig>>() {
            Some(Ok(response)) => response.log_id.index(),
            _ => REJECTED,
        };
        // The replies fit into the socket buffer. The load generator fails if one is lost.
        let _ = (&*self.socket).write_all(&reply.to_le_bytes().repeat(self.count));
    }
}

pub async fn serve_client(groups: UnboundedSender<RequestGroup>, socket: TcpStream) -> Result<()> {
    socket.set_nodelay(true)?;
    let socket = socket.into_std()?;
    let reply_socket = Arc::new(socket.try_clone()?);
    let mut socket = TcpStream::from_std(socket)?;
    let mut input = BytesMut::with_capacity(READ_BUFFER_BYTES);
    while socket.read_buf(&mut input).await? > 0 {
        let (length, count) = measure_frames(&input);
        if count > 0 {
            let responder = GroupResponder { socket: reply_socket.clone(), count };
            groups.send(RequestGroup { frames: input.split_to(length).freeze(), responder })?;
        }
        if input.capacity() - input.len() < READ_BUFFER_BYTES / 4 {
            input.reserve(READ_BUFFER_BYTES);
        }
    }
    Ok(())
}

pub async fn propose_writes(raft: Raft, mut queue: UnboundedReceiver<RequestGroup>) {
    let mut groups = Vec::new();
    while queue.recv_many(&mut groups, MAX_GROUPS_PER_BATCH).await > 0 {
        let mut writes = Vec::new();
        for group in groups.drain(..) {
            writes.extend(split_frames(group.frames).map(|frame| (Put(frame), None)));
            if let Some((_, responder)) = writes.last_mut() {
                *responder = Some(group.responder);
            }
        }
        raft.write_many(writes).await.expect("openraft has stopped");
    }
}
