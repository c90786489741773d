//! What the fuzz targets call: the readers of gRPC and JSON, without HTTP.

use bytes::{Bytes, BytesMut};
use prost::Message;
use raft_commands::etcd::TxnLimit;
use raft_commands::etcd::problem::Problem;

use super::{grpc, json};
use crate::etcd::fields::Json;
use crate::etcd::messages;

/// How a client of etcd writes its messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EtcdProtocol {
    /// Protobuf, each message with the prefix of gRPC.
    Grpc,
    /// Objects of JSON, one after the other.
    Json,
}

/// A message that was read, as the gate writes it in each protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdMessage {
    /// With its prefix.
    pub grpc: Vec<u8>,
    /// One object.
    pub json: Vec<u8>,
}

type ReadStream = fn(EtcdProtocol, &[u8], usize) -> Result<Vec<EtcdMessage>, Problem>;

/// The first byte of each input in the corpora is a place in this list, so add to its end.
const REQUEST_TYPES: &[ReadStream] = &[
    read::<messages::PutRequest>,
    read::<messages::RangeRequest>,
    read::<messages::TxnRequest>,
    read::<messages::DeleteRangeRequest>,
    read::<messages::CompactionRequest>,
    read::<messages::WatchRequest>,
    read::<messages::LeaseGrantRequest>,
    read::<messages::LeaseRequest>,
    read::<messages::AuthenticateRequest>,
    read::<messages::AlarmRequest>,
    read::<messages::LockRequest>,
    read::<messages::UnlockRequest>,
    read::<messages::CampaignRequest>,
    read::<messages::ProclaimRequest>,
    read::<messages::LeaderRequest>,
    read::<messages::HealthCheckRequest>,
];

/// Reads the whole messages of a stream, which arrives in pieces of this length. Any number chooses
/// a type of request.
pub fn read_etcd(
    request_type: u8,
    protocol: EtcdProtocol,
    stream: &[u8],
    piece_bytes: usize,
) -> Result<Vec<EtcdMessage>, Problem> {
    let read = REQUEST_TYPES[usize::from(request_type) % REQUEST_TYPES.len()];
    read(protocol, stream, piece_bytes)
}

fn read<Q: Message + Json + 'static>(
    protocol: EtcdProtocol,
    stream: &[u8],
    piece_bytes: usize,
) -> Result<Vec<EtcdMessage>, Problem> {
    let mut buffer = BytesMut::new();
    let mut scanner = json::Scanner::default();
    let mut messages = Vec::new();
    for piece in stream.chunks(piece_bytes) {
        buffer.extend_from_slice(piece);
        loop {
            let length = match protocol {
                EtcdProtocol::Grpc => grpc::first_length(&buffer)?,
                EtcdProtocol::Json => scanner.first_length(&buffer),
            };
            let Some(length) = length else { break };
            messages.extend(decode::<Q>(protocol, buffer.split_to(length).freeze())?);
        }
    }
    Ok(messages)
}

fn decode<Q: Message + Json + 'static>(
    protocol: EtcdProtocol,
    bytes: Bytes,
) -> Result<Option<EtcdMessage>, Problem> {
    let request: Option<Q> = match protocol {
        EtcdProtocol::Grpc => Some(grpc::decode(bytes, TxnLimit::DEFAULT)?),
        EtcdProtocol::Json => json::decode(&bytes, TxnLimit::DEFAULT)?,
    };
    let encode = |request| EtcdMessage { grpc: grpc::encode(request), json: json::encode(request) };
    Ok(request.as_ref().map(encode))
}
