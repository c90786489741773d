//! Encodes and decodes the optional tagged fields that end both handshake messages.
//!
//! Each field is a two-byte tag, a two-byte length and the value. identity.rs has the tags 9 to 16.

use bytes::{BufMut, BytesMut};
use raft_model::{AnonymousClients, ByteReader, CertificateId, DecodeError, SnapshotId};

use super::{HelloTags, JoinRequest, PeerInfo, put_optional_cluster, read_optional_cluster};
use crate::snapshot::SNAPSHOT_ID_BYTES;
use crate::{ObservedAddress, SourceAddresses, fields};

/// Tags the snapshot that the sender is restoring.
const TAG_RESTORE_SNAPSHOT: u16 = 1;

/// Tags the sender's memory limit.
const TAG_MAX_MEMORY: u16 = 2;

/// Tags the name of the sender's state machine.
const TAG_STATE_MACHINE: u16 = 3;

/// Tags the sender's leader priority.
const TAG_PRIORITY: u16 = 4;

/// Tags the sender's cap on the cluster's feature level.
const TAG_MAX_FEATURE_LEVEL: u16 = 5;

/// Tags the sender's request to join the cluster.
const TAG_JOIN_REQUEST: u16 = 6;

/// Tags the leader's id and address, for a node that wants to join.
const TAG_LEADER: u16 = 7;

/// Tags the addresses at which the sender has observed other members.
const TAG_OBSERVED_ADDRESSES: u16 = 8;

/// Tags the sender's window for receiving snapshots.
const TAG_SNAPSHOT_WINDOW: u16 = 17;

/// Tags the type of the sender's file system, if it is unsupported.
const TAG_UNSUPPORTED_FILE_SYSTEM: u16 = 18;

/// Tags the certificate of the user on whose behalf the sender acts.
const TAG_USER_CERTIFICATE: u16 = 19;

/// Tags whether the sender serves every host without TLS.
const TAG_SERVES_STRANGERS: u16 = 20;

/// Tags the connection of a gate that serves anonymous clients.
const TAG_ANONYMOUS_CLIENTS: u16 = 21;

/// Tags the addresses from which the sender's host reaches the receiver.
const TAG_SOURCE_ADDRESSES: u16 = 22;

/// Appends the tagged fields that end both handshake messages.
pub(super) fn put_tagged_fields(peer_info: &PeerInfo, tags: &HelloTags, out: &mut BytesMut) {
    if let Some(snapshot) = &peer_info.restores {
        out.put_u16_le(TAG_RESTORE_SNAPSHOT);
        out.put_u16_le(SNAPSHOT_ID_BYTES as u16);
        snapshot.encode(out);
    }
    if let Some(max_memory) = tags.max_memory {
        out.put_u16_le(TAG_MAX_MEMORY);
        out.put_u16_le(8);
        out.put_u64_le(max_memory);
    }
    if let Some(name) = &tags.state_machine {
        out.put_u16_le(TAG_STATE_MACHINE);
        out.put_u16_le(1 + name.len() as u16);
        fields::put_short_text(name, out);
    }
    if tags.priority > 0 {
        out.put_u16_le(TAG_PRIORITY);
        out.put_u16_le(2);
        out.put_u16_le(tags.priority);
    }
    if let Some(level) = tags.max_feature_level {
        out.put_u16_le(TAG_MAX_FEATURE_LEVEL);
        out.put_u16_le(4);
        out.put_u32_le(level);
    }
    if let Some(JoinRequest { is_voter, cluster }) = tags.join_request {
        out.put_u16_le(TAG_JOIN_REQUEST);
        out.put_u16_le(1 + 16);
        out.put_u8(is_voter.into());
        put_optional_cluster(cluster, out);
    }
    if let Some((leader, address)) = &tags.leader {
        out.put_u16_le(TAG_LEADER);
        out.put_u16_le(2 + 1 + address.len() as u16);
        out.put_u16_le(leader.number());
        fields::put_short_text(address, out);
    }
    if !tags.observed_addresses.is_empty() {
        let encoded = ObservedAddress::encode_list(&tags.observed_addresses);
        out.put_u16_le(TAG_OBSERVED_ADDRESSES);
        out.put_u16_le(encoded.len() as u16);
        out.put_slice(&encoded);
    }
    tags.identity.encode(out);
    if let Some(bytes) = tags.snapshot_window {
        out.put_u16_le(TAG_SNAPSHOT_WINDOW);
        out.put_u16_le(8);
        out.put_u64_le(bytes);
    }
    if let Some(magic) = tags.unsupported_file_system {
        out.put_u16_le(TAG_UNSUPPORTED_FILE_SYSTEM);
        out.put_u16_le(4);
        out.put_u32_le(magic);
    }
    if let Some(certificate) = tags.user_certificate {
        out.put_u16_le(TAG_USER_CERTIFICATE);
        out.put_u16_le(CertificateId::BYTES as u16);
        certificate.encode(out);
    }
    if let Some(serves_strangers) = tags.serves_strangers {
        out.put_u16_le(TAG_SERVES_STRANGERS);
        out.put_u16_le(1);
        out.put_u8(serves_strangers.into());
    }
    if let Some(clients) = &tags.anonymous_clients {
        let mut encoded = Vec::new();
        clients.encode(&mut encoded);
        out.put_u16_le(TAG_ANONYMOUS_CLIENTS);
        out.put_u16_le(encoded.len() as u16);
        out.put_slice(&encoded);
    }
    if let Some(sources) = tags.source_addresses {
        out.put_u16_le(TAG_SOURCE_ADDRESSES);
        out.put_u16_le(SourceAddresses::BYTES as u16);
        sources.encode(out);
    }
}

/// Reads the tagged fields. The snapshot being restored is stored in `peer_info`, and the other
/// fields are returned.
pub(super) fn read_tagged_fields(
    peer_info: &mut PeerInfo,
    reader: &mut ByteReader<'_>,
) -> Result<HelloTags, DecodeError> {
    let mut tags = HelloTags::default();
    fields::read_tagged_fields(reader, |tag, value| {
        let mut value_reader = ByteReader::new(value);
        match tag {
            TAG_RESTORE_SNAPSHOT => {
                peer_info.restores = Some(SnapshotId::decode(&mut value_reader)?)
            }
            TAG_MAX_MEMORY => tags.max_memory = Some(value_reader.u64("memory")?),
            TAG_STATE_MACHINE => {
                tags.state_machine =
                    Some(fields::read_short_text(&mut value_reader, "state machine")?)
            }
            TAG_PRIORITY => tags.priority = value_reader.u16("priority")?,
            TAG_MAX_FEATURE_LEVEL => {
                tags.max_feature_level = Some(value_reader.u32("feature level")?)
            }
            TAG_JOIN_REQUEST => {
                let is_voter = value_reader.bool("voter")?;
                let cluster = read_optional_cluster(&mut value_reader)?;
                tags.join_request = Some(JoinRequest { is_voter, cluster });
            }
            TAG_LEADER => {
                let leader = fields::read_optional_node_id(&mut value_reader, "leader")?;
                let address = fields::read_short_text(&mut value_reader, "leader address")?;
                tags.leader = leader.zip(Some(address));
            }
            TAG_OBSERVED_ADDRESSES => {
                tags.observed_addresses = ObservedAddress::decode_list(&mut value_reader)?
            }
            TAG_SNAPSHOT_WINDOW => {
                tags.snapshot_window = Some(value_reader.u64("snapshot window")?)
            }
            TAG_UNSUPPORTED_FILE_SYSTEM => {
                tags.unsupported_file_system = Some(value_reader.u32("file system")?)
            }
            TAG_USER_CERTIFICATE => {
                tags.user_certificate = Some(CertificateId::decode(&mut value_reader)?)
            }
            TAG_SERVES_STRANGERS => {
                tags.serves_strangers = Some(value_reader.bool("serves strangers")?)
            }
            TAG_ANONYMOUS_CLIENTS => {
                tags.anonymous_clients = Some(AnonymousClients::decode(&mut value_reader)?)
            }
            TAG_SOURCE_ADDRESSES => {
                tags.source_addresses = Some(SourceAddresses::decode(&mut value_reader)?)
            }
            _ => return tags.identity.decode_field(tag, value_reader),
        }
        value_reader.finish()
    })?;
    Ok(tags)
}
