//! The etcd API messages that the gate shares with the node or with `raft-ctl import`.
//!
//! A `oneof` is declared as separate fields, which has the same wire format.

use bytes::Bytes;

/// Declares protobuf messages. Each field is written as `number name: type [prost attributes]`.
#[doc(hidden)]
#[macro_export]
macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident {
        $($(#[$field_doc:meta])* $tag:literal $field:ident: $ty:ty [$($prost_attr:tt)*],)*
    })*) => {$(
        $(#[$doc])*
        #[derive(Clone, PartialEq, prost::Message)]
        #[allow(unreachable_pub, missing_docs)]
        pub struct $name {$(
            $(#[$field_doc])*
            #[prost($($prost_attr)*, tag = $tag)]
            pub $field: $ty,
        )*}
    )*};
}

/// Passes the shared message definitions to a macro such as `messages`. The gate uses this to add
/// their JSON representation.
#[doc(hidden)]
#[macro_export]
macro_rules! shared_messages {
    ($declare:ident) => {
        $declare! {
            ResponseHeader {
                1 cluster_id: u64 [uint64],
                2 member_id: u64 [uint64],
                3 revision: i64 [int64],
                4 raft_term: u64 [uint64],
            }

            KeyValue {
                1 key: Bytes [bytes = "bytes"],
                2 create_revision: i64 [int64],
                3 mod_revision: i64 [int64],
                4 version: i64 [int64],
                5 value: Bytes [bytes = "bytes"],
                6 lease: i64 [int64],
            }

            Event {
                1 r#type: i32 [enumeration = "EventType"],
                2 kv: Option<KeyValue> [message, optional],
                3 prev_kv: Option<KeyValue> [message, optional],
            }

            RangeRequest {
                1 key: Bytes [bytes = "bytes"],
                2 range_end: Bytes [bytes = "bytes"],
                3 limit: i64 [int64],
                4 revision: i64 [int64],
                5 sort_order: i32 [enumeration = "SortOrder"],
                6 sort_target: i32 [enumeration = "SortTarget"],
                7 serializable: bool [bool],
                8 keys_only: bool [bool],
                9 count_only: bool [bool],
                10 min_mod_revision: i64 [int64],
                11 max_mod_revision: i64 [int64],
                12 min_create_revision: i64 [int64],
                13 max_create_revision: i64 [int64],
            }

            RangeResponse {
                1 header: Option<ResponseHeader> [message, optional],
                2 kvs: Vec<KeyValue> [message, repeated],
                3 more: bool [bool],
                4 count: i64 [int64],
            }

            PutRequest {
                1 key: Bytes [bytes = "bytes"],
                2 value: Bytes [bytes = "bytes"],
                3 lease: i64 [int64],
                4 prev_kv: bool [bool],
                5 ignore_value: bool [bool],
                6 ignore_lease: bool [bool],
            }

            PutResponse {
                1 header: Option<ResponseHeader> [message, optional],
                2 prev_kv: Option<KeyValue> [message, optional],
            }

            DeleteRangeRequest {
                1 key: Bytes [bytes = "bytes"],
                2 range_end: Bytes [bytes = "bytes"],
                3 prev_kv: bool [bool],
            }

            DeleteRangeResponse {
                1 header: Option<ResponseHeader> [message, optional],
                2 deleted: i64 [int64],
                3 prev_kvs: Vec<KeyValue> [message, repeated],
            }

            Compare {
                1 result: i32 [enumeration = "CompareResult"],
                2 target: i32 [enumeration = "CompareTarget"],
                3 key: Bytes [bytes = "bytes"],
                4 version: i64 [int64],
                5 create_revision: i64 [int64],
                6 mod_revision: i64 [int64],
                7 value: Bytes [bytes = "bytes"],
                8 lease: i64 [int64],
                64 range_end: Bytes [bytes = "bytes"],
            }

            /// A `oneof`: a valid message has exactly one of these fields.
            RequestOp {
                1 request_range: Option<RangeRequest> [message, optional],
                2 request_put: Option<PutRequest> [message, optional],
                3 request_delete_range: Option<DeleteRangeRequest> [message, optional],
                4 request_txn: Option<TxnRequest> [message, optional],
            }

            /// A `oneof`: a valid message has exactly one of these fields.
            ResponseOp {
                1 response_range: Option<RangeResponse> [message, optional],
                2 response_put: Option<PutResponse> [message, optional],
                3 response_delete_range: Option<DeleteRangeResponse> [message, optional],
                4 response_txn: Option<TxnResponse> [message, optional],
            }

            TxnRequest {
                1 compare: Vec<Compare> [message, repeated],
                2 success: Vec<RequestOp> [message, repeated],
                3 failure: Vec<RequestOp> [message, repeated],
            }

            TxnResponse {
                1 header: Option<ResponseHeader> [message, optional],
                2 succeeded: bool [bool],
                3 responses: Vec<ResponseOp> [message, repeated],
            }

            CompactionRequest {
                1 revision: i64 [int64],
            }

            /// A request without fields.
            Empty {}

            /// A `oneof`: a valid message has exactly one of these fields.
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
                /// Whether the server may split a large response.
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
                /// Set if the watch was cancelled because revisions that it needs are compacted.
                5 compact_revision: i64 [int64],
                6 cancel_reason: String [string],
                /// Whether the next response continues this one.
                7 fragment: bool [bool],
                11 events: Vec<Event> [message, repeated],
            }

            /// A request to keep a lease alive, revoke it, or query its TTL.
            LeaseRequest {
                1 id: i64 [int64],
                2 keys: bool [bool],
            }

            LeaseTimeToLiveResponse {
                1 header: Option<ResponseHeader> [message, optional],
                2 id: i64 [int64],
                /// The remaining TTL in seconds, or -1 if the lease no longer exists.
                3 ttl: i64 [int64],
                /// The granted TTL in seconds, or 0 if the lease no longer exists.
                4 granted_ttl: i64 [int64],
                5 keys: Vec<Bytes> [bytes = "bytes", repeated],
            }

            AuthenticateRequest {
                1 name: String [string],
                2 password: String [string],
            }

            AuthenticateResponse {
                1 header: Option<ResponseHeader> [message, optional],
                2 token: String [string],
            }
        }
    };
}

shared_messages!(messages);

/// Declares protobuf enums.
#[doc(hidden)]
#[macro_export]
macro_rules! enumerations {
    ($($name:ident { $($value:ident = $number:tt,)* })*) => {$(
        #[derive(Clone, Copy, PartialEq, Eq, Debug, prost::Enumeration)]
        #[allow(unreachable_pub, missing_docs)]
        #[repr(i32)]
        pub enum $name {
            $($value = $number,)*
        }
    )*};
}

enumerations! {
    EventType { Put = 0, Delete = 1, }
    Filter { Noput = 0, Nodelete = 1, }
    SortOrder { None = 0, Ascend = 1, Descend = 2, }
    SortTarget { Key = 0, Version = 1, Create = 2, Mod = 3, Value = 4, }
    CompareResult { Equal = 0, Greater = 1, Less = 2, NotEqual = 3, }
    CompareTarget { Version = 0, Create = 1, Mod = 2, Value = 3, Lease = 4, }
}
