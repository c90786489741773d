//! Entry points for the fuzz targets: the gRPC and JSON decoders, without HTTP.

use bytes::{Bytes, BytesMut};
use prost::Message;
use raft_commands::etcd::TxnLimit;
use raft_commands::etcd::error::EtcdError;

use super::{grpc, json};
use crate::etcd::json_codec::JsonCodec;
use crate::etcd::messages;

/// The encoding of an etcd client's messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EtcdProtocol {
    /// Protobuf messages, each with the gRPC length prefix.
    Grpc,
    /// Concatenated JSON objects.
    Json,
}

/// A decoded message, re-encoded by the gate in each protocol.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EtcdMessage {
    /// The protobuf encoding, with the gRPC length prefix.
    pub grpc: Vec<u8>,
    /// The encoding as one JSON object.
    pub json: Vec<u8>,
}

type StreamParser = fn(EtcdProtocol, &[u8], usize) -> Result<Vec<EtcdMessage>, EtcdError>;

/// The first byte of each corpus input is an index into this list, so add new entries at the end.
const REQUEST_PARSERS: &[StreamParser] = &[
    parse_stream::<messages::PutRequest>,
    parse_stream::<messages::RangeRequest>,
    parse_stream::<messages::TxnRequest>,
    parse_stream::<messages::DeleteRangeRequest>,
    parse_stream::<messages::CompactionRequest>,
    parse_stream::<messages::WatchRequest>,
    parse_stream::<messages::LeaseGrantRequest>,
    parse_stream::<messages::LeaseRequest>,
    parse_stream::<messages::AuthenticateRequest>,
    parse_stream::<messages::AlarmRequest>,
    parse_stream::<messages::LockRequest>,
    parse_stream::<messages::UnlockRequest>,
    parse_stream::<messages::CampaignRequest>,
    parse_stream::<messages::ProclaimRequest>,
    parse_stream::<messages::LeaderRequest>,
    parse_stream::<messages::HealthCheckRequest>,
];

/// Parses the complete messages in a stream that arrives in chunks of `chunk_len` bytes. Every
/// value of `request_type` selects some request type.
pub fn parse_etcd_stream(
    request_type: u8,
    protocol: EtcdProtocol,
    stream: &[u8],
    chunk_len: usize,
) -> Result<Vec<EtcdMessage>, EtcdError> {
    let parse = REQUEST_PARSERS[usize::from(request_type) % REQUEST_PARSERS.len()];
    parse(protocol, stream, chunk_len)
}

fn parse_stream<Req: Message + JsonCodec + 'static>(
    protocol: EtcdProtocol,
    stream: &[u8],
    chunk_len: usize,
) -> Result<Vec<EtcdMessage>, EtcdError> {
    let mut buffer = BytesMut::new();
    let mut scanner = json::ObjectScanner::default();
    let mut messages = Vec::new();
    for chunk in stream.chunks(chunk_len) {
        buffer.extend_from_slice(chunk);
        loop {
            let length = match protocol {
                EtcdProtocol::Grpc => grpc::first_message_len(&buffer)?,
                EtcdProtocol::Json => scanner.first_object_len(&buffer),
            };
            let Some(length) = length else { break };
            messages.extend(decode::<Req>(protocol, buffer.split_to(length).freeze())?);
        }
    }
    Ok(messages)
}

fn decode<Req: Message + JsonCodec + 'static>(
    protocol: EtcdProtocol,
    bytes: Bytes,
) -> Result<Option<EtcdMessage>, EtcdError> {
    let request: Option<Req> = match protocol {
        EtcdProtocol::Grpc => Some(grpc::decode(bytes, TxnLimit::DEFAULT)?),
        EtcdProtocol::Json => json::decode(&bytes, TxnLimit::DEFAULT)?,
    };
    let encode = |request| EtcdMessage { grpc: grpc::encode(request), json: json::encode(request) };
    Ok(request.as_ref().map(encode))
}
