//! RPCs between nodes, as bincode frames over TCP. AppendEntries requests are pipelined.

use std::io;
use std::net::SocketAddr;

use futures_util::stream::{Stream, StreamExt, unfold};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotOf, VoteOf};
use raft_peers::{HEADER_BYTES, ServerArgs};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use crate::{Raft, TypeConfig};

type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

#[derive(Serialize, Deserialize)]
enum AppendResponse {
    Matched(Option<LogIdOf<TypeConfig>>),
    Conflict(LogIdOf<TypeConfig>),
    HigherVote(VoteOf<TypeConfig>),
}

/// The first message of a connection.
#[derive(Serialize, Deserialize)]
enum RpcKind {
    Vote,
    Append,
}

struct FrameReader {
    socket: BufReader<OwnedReadHalf>,
    buffer: Vec<u8>,
}

impl FrameReader {
    async fn next<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.socket.read_u32_le().await? as usize;
        if self.buffer.len() < length {
            self.buffer.resize(length, 0);
        }
        self.socket.read_exact(&mut self.buffer[..length]).await?;
        bincode::deserialize(&self.buffer[..length]).map_err(io::Error::other)
    }
}

struct FrameWriter {
    socket: OwnedWriteHalf,
    buffer: Vec<u8>,
}

impl FrameWriter {
    async fn send<T: Serialize>(&mut self, message: &T) -> io::Result<()> {
        self.buffer.clear();
        self.buffer.extend_from_slice(&[0; HEADER_BYTES]);
        bincode::serialize_into(&mut self.buffer, message).map_err(io::Error::other)?;
        let length = (self.buffer.len() - HEADER_BYTES) as u32;
        self.buffer[..HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
        self.socket.write_all(&self.buffer).await
    }
}

fn split_socket(socket: TcpStream) -> io::Result<(FrameReader, FrameWriter)> {
    socket.set_nodelay(true)?;
    let (read, write) = socket.into_split();
    let reader =
        FrameReader { socket: BufReader::with_capacity(64 << 10, read), buffer: Vec::new() };
    Ok((reader, FrameWriter { socket: write, buffer: Vec::new() }))
}

struct AbortOnDrop(tokio::task::JoinHandle<()>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn unreachable_error(error: io::Error) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(&error))
}

pub struct PeerClient(SocketAddr);

impl PeerClient {
    async fn open(&self, kind: RpcKind) -> RpcResult<(FrameReader, FrameWriter)> {
        let (reader, mut writer) =
            TcpStream::connect(self.0).await.and_then(split_socket).map_err(unreachable_error)?;
        writer.send(&kind).await.map_err(unreachable_error)?;
        Ok((reader, writer))
    }
}

pub struct NetworkFactory(pub ServerArgs);

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, _: &EmptyNode) -> PeerClient {
        PeerClient(self.0.peer_address(target))
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        let mut responses =
            RaftNetworkV2::stream_append(self, futures_util::stream::iter([request]), option)
                .await?;
        responses
            .next()
            .await
            .unwrap_or_else(|| Err(unreachable_error(io::ErrorKind::UnexpectedEof.into())))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let (reader, mut writer) = self.open(RpcKind::Append).await?;
            let sending = AbortOnDrop(tokio::spawn(async move {
                while let Some(request) = input.next().await {
                    if writer.send(&request).await.is_err() {
                        break;
                    }
                }
            }));
            let responses = unfold((reader, sending), |(mut reader, sending)| async move {
                let response = match reader.next().await {
                    Ok(AppendResponse::Matched(id)) => Ok(Ok(id)),
                    Ok(AppendResponse::Conflict(log_id)) => {
                        Ok(Err(AppendError::Conflict { log_id, hint: None }))
                    }
                    Ok(AppendResponse::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(vote))),
                    Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return None,
                    Err(error) => Err(unreachable_error(error)),
                };
                Some((response, (reader, sending)))
            });
            Ok(Box::pin(responses) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let (mut reader, mut writer) = self.open(RpcKind::Vote).await?;
        writer.send(&request).await.map_err(unreachable_error)?;
        reader.next().await.map_err(unreachable_error)
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<TypeConfig>,
        _: SnapshotOf<TypeConfig, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        panic!("a follower needs a snapshot, which this server doesn't implement")
    }
}

pub async fn serve_peer(raft: Raft, socket: TcpStream) -> io::Result<()> {
    let (mut reader, mut writer) = split_socket(socket)?;
    if let RpcKind::Vote = reader.next().await? {
        let response = raft.vote(reader.next().await?).await.map_err(io::Error::other)?;
        return writer.send(&response).await;
    }
    let requests = unfold(reader, |mut reader| async move {
        Some((reader.next::<AppendEntriesRequest<TypeConfig>>().await.ok()?, reader))
    });
    let mut responses = std::pin::pin!(raft.stream_append(requests));
    while let Some(response) = responses.next().await {
        let response = match response.map_err(io::Error::other)? {
            Ok(id) => AppendResponse::Matched(id),
            Err(AppendError::Conflict { log_id, .. }) => AppendResponse::Conflict(log_id),
            Err(AppendError::HigherVote(vote)) => AppendResponse::HigherVote(vote),
        };
        writer.send(&response).await?;
    }
    Ok(())
}
