//! The messages of etcd's API that an import uses, with the fields that it needs.
//!
//! Each field has its number and name from etcd's rpc.proto, its Rust type, and its protobuf type.

use bytes::Bytes;
pub(super) use raft_node::etcd::messages::{
    Event, EventType, KeyValue, RangeRequest, RangeResponse, ResponseHeader,
};

raft_node::messages! {
    Empty {}

    AuthenticateRequest {
        1 name: String [string],
        2 password: String [string],
    }

    AuthenticateResponse {
        2 token: String [string],
    }

    LeaseRequest {
        1 id: i64 [int64],
    }

    LeaseTimeToLiveResponse {
        /// In seconds; -1 if the lease has ended.
        3 ttl: i64 [int64],
        /// In seconds; 0 if the lease has ended.
        4 granted_ttl: i64 [int64],
    }

    WatchRequest {
        1 create_request: Option<WatchCreateRequest> [message, optional],
        3 progress_request: Option<Empty> [message, optional],
    }

    WatchCreateRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 start_revision: i64 [int64],
        /// Whether etcd may split a large response.
        8 fragment: bool [bool],
    }

    WatchResponse {
        1 header: Option<ResponseHeader> [message, optional],
        3 created: bool [bool],
        4 canceled: bool [bool],
        /// Set if the watch was cancelled because etcd has compacted revisions that it needs.
        5 compact_revision: i64 [int64],
        6 cancel_reason: String [string],
        /// Whether the next response continues this one.
        7 fragment: bool [bool],
        11 events: Vec<Event> [message, repeated],
    }
}
