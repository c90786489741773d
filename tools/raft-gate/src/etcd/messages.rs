//! The messages of etcd's services beside KV, with the fields that are used here.

use bytes::Bytes;
pub(super) use raft_node::etcd::messages::*;

use super::fields::json_fields;

/// Declares messages with their forms in protobuf and in JSON.
macro_rules! declare {
    ($($messages:tt)*) => {
        raft_node::messages! { $($messages)* }
        json_fields! { $($messages)* }
    };
}

raft_node::kv_messages!(json_fields);

declare! {
    /// A request without fields.
    Empty {}

    /// An answer without further fields.
    Headed {
        1 header: Option<ResponseHeader> [message, optional],
    }

    SnapshotResponse {
        2 remaining_bytes: u64 [uint64],
        3 blob: Bytes [bytes = "bytes"],
        4 version: String [string],
    }

    /// One of its fields is there.
    WatchRequest {
        1 create_request: Option<WatchCreateRequest> [message, optional],
        2 cancel_request: Option<WatchCancelRequest> [message, optional],
        3 progress_request: Option<Empty> [message, optional],
    }

    WatchCreateRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 start_revision: i64 [int64],
        4 progress_notify: bool [bool],
        5 filters: Vec<i32> [enumeration = "Filter", repeated],
        6 prev_kv: bool [bool],
        7 watch_id: i64 [int64],
        8 fragment: bool [bool],
    }

    WatchCancelRequest {
        1 watch_id: i64 [int64],
    }

    WatchResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 watch_id: i64 [int64],
        3 created: bool [bool],
        4 canceled: bool [bool],
        5 compact_revision: i64 [int64],
        6 cancel_reason: String [string],
        7 fragment: bool [bool],
        11 events: Vec<Event> [message, repeated],
    }

    LeaseGrantRequest {
        1 ttl: i64 [int64],
        2 id: i64 [int64],
    }

    /// To keep a lease alive, to revoke it, or to ask for its time to live.
    LeaseRequest {
        1 id: i64 [int64],
        2 keys: bool [bool],
    }

    /// The answer to a grant or a keepalive.
    LeaseResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id: i64 [int64],
        3 ttl: i64 [int64],
    }

    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id: i64 [int64],
        3 ttl: i64 [int64],
        4 granted_ttl: i64 [int64],
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
    }

    LeaseLeasesResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leases: Vec<LeaseRequest> [message, repeated],
    }

    AuthenticateRequest {
        1 name: String [string],
        2 password: String [string],
    }

    AuthenticateResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 token: String [string],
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

    /// Also to resign, which has no value.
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

    /// Of `grpc.health.v1`, as its response.
    HealthCheckRequest {
        1 service: String [string],
    }

    HealthCheckResponse {
        1 status: u64 [uint64],
    }
}

raft_node::enumerations! {
    Filter { Noput = 0, Nodelete = 1, }
    AlarmAction { Get = 0, Activate = 1, Deactivate = 2, }
    AlarmType { None = 0, Nospace = 1, Corrupt = 2, }
}
