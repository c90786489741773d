//! The etcd API messages that only the gate needs, limited to the fields that it uses.

use bytes::Bytes;
pub(super) use raft_commands::etcd::messages::*;

use super::json_codec::json_fields;

/// Declares messages with both their protobuf and their JSON encoding. Each field is written as
/// `NUMBER name: Type [prost attributes]`.
macro_rules! declare {
    ($($messages:tt)*) => {
        raft_state::messages! { $($messages)* }
        json_fields! { $($messages)* }
    };
}

// Adds the JSON encoding to the messages that the gate shares with the nodes.
raft_state::shared_messages!(json_fields);

declare! {
    /// Any response that consists only of a header.
    HeaderOnlyResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }

    SnapshotResponse {
        2 remaining_bytes: u64 [uint64],
        3 blob: Bytes [bytes = "bytes"],
        4 version: String [string],
    }

    LeaseGrantRequest {
        1 ttl: i64 [int64],
        2 id: i64 [int64],
    }

    /// The response to a lease grant or keepalive.
    LeaseResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id: i64 [int64],
        3 ttl: i64 [int64],
    }

    LeaseLeasesResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leases: Vec<LeaseRequest> [message, repeated],
    }

    Member {
        1 id: u64 [uint64],
        2 name: String [string],
        3 peer_urls: Vec<String> [string, repeated],
        4 client_urls: Vec<String> [string, repeated],
    }

    MemberListResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 members: Vec<Member> [message, repeated],
    }

    StatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 version: String [string],
        3 db_size: i64 [int64],
        4 leader: u64 [uint64],
        5 raft_index: u64 [uint64],
        6 raft_term: u64 [uint64],
        7 raft_applied_index: u64 [uint64],
        9 db_size_in_use: i64 [int64],
    }

    AlarmRequest {
        1 action: i32 [enumeration = "AlarmAction"],
    }

    AlarmMember {
        1 member_id: u64 [uint64],
        2 alarm: i32 [enumeration = "AlarmType"],
    }

    AlarmResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 alarms: Vec<AlarmMember> [message, repeated],
    }

    LockRequest {
        1 name: Bytes [bytes = "bytes"],
        2 lease: i64 [int64],
    }

    LockResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 key: Bytes [bytes = "bytes"],
    }

    UnlockRequest {
        1 key: Bytes [bytes = "bytes"],
    }

    LeaderKey {
        1 name: Bytes [bytes = "bytes"],
        2 key: Bytes [bytes = "bytes"],
        3 rev: i64 [int64],
        4 lease: i64 [int64],
    }

    CampaignRequest {
        1 name: Bytes [bytes = "bytes"],
        2 lease: i64 [int64],
        3 value: Bytes [bytes = "bytes"],
    }

    CampaignResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leader: Option<LeaderKey> [message, optional],
    }

    /// Also used for `Resign`, whose request has no value.
    ProclaimRequest {
        1 leader: Option<LeaderKey> [message, optional],
        2 value: Bytes [bytes = "bytes"],
    }

    LeaderRequest {
        1 name: Bytes [bytes = "bytes"],
    }

    LeaderResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 kv: Option<KeyValue> [message, optional],
    }

    /// This request and its response belong to `grpc.health.v1`.
    HealthCheckRequest {
        1 service: String [string],
    }

    HealthCheckResponse {
        1 status: u64 [uint64],
    }
}

raft_state::enumerations! {
    AlarmAction { Get = 0, Activate = 1, Deactivate = 2, }
    AlarmType { None = 0, Nospace = 1, Corrupt = 2, }
}
