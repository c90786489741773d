//! The messages of etcd's API, with the fields that are used here. Others are ignored.

use serde::{Deserialize, Deserializer, Serialize};

use super::fields::{Bytes, Choice, Fields, Long, is_default, nullable, object};

/// Declares requests. Each field may be missing.
macro_rules! requests {
    ($($name:ident { $($(#[$how:meta])* $field:ident: $kind:ty,)* })*) => {$(
        #[derive(Clone, PartialEq, Default, Debug, Deserialize)]
        #[serde(default, remote = "Self")]
        pub(super) struct $name {$(
            #[serde(deserialize_with = "nullable")]
            $(#[$how])*
            pub(super) $field: $kind,
        )*}

        impl Fields for $name {
            fn from_fields<'de, D: Deserializer<'de>>(fields: D) -> Result<$name, D::Error> {
                // This is the derived function, which `remote` keeps out of the trait.
                $name::deserialize(fields)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<$name, D::Error> {
                object(deserializer)
            }
        }
    )*};
}

/// An answer that says as of which entry it was given.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) struct Headed<T> {
    pub(super) header: Header,
    #[serde(flatten)]
    pub(super) body: T,
}

/// Declares answers. Empty fields are left out.
macro_rules! answers {
    ($($name:ident { $($(#[$how:meta])* $field:ident: $kind:ty,)* })*) => {$(
        #[derive(Clone, PartialEq, Default, Debug, Serialize)]
        pub(super) struct $name {$(
            #[serde(skip_serializing_if = "is_default")]
            $(#[$how])*
            pub(super) $field: $kind,
        )*}
    )*};
}

requests! {
    EmptyRequest {}

    RangeRequest {
        key: Bytes,
        #[serde(alias = "rangeEnd")]
        range_end: Bytes,
        limit: Long,
        revision: Long,
        #[serde(alias = "sortOrder")]
        sort_order: Choice<SortOrder>,
        #[serde(alias = "sortTarget")]
        sort_target: Choice<SortTarget>,
        #[serde(alias = "keysOnly")]
        keys_only: bool,
        #[serde(alias = "countOnly")]
        count_only: bool,
        #[serde(alias = "minModRevision")]
        min_mod_revision: Long,
        #[serde(alias = "maxModRevision")]
        max_mod_revision: Long,
        #[serde(alias = "minCreateRevision")]
        min_create_revision: Long,
        #[serde(alias = "maxCreateRevision")]
        max_create_revision: Long,
    }

    PutRequest {
        key: Bytes,
        value: Bytes,
        lease: Long,
        #[serde(alias = "prevKv")]
        prev_kv: bool,
        #[serde(alias = "ignoreValue")]
        ignore_value: bool,
        #[serde(alias = "ignoreLease")]
        ignore_lease: bool,
    }

    DeleteRangeRequest {
        key: Bytes,
        #[serde(alias = "rangeEnd")]
        range_end: Bytes,
        #[serde(alias = "prevKv")]
        prev_kv: bool,
    }

    TxnRequest {
        compare: Vec<Compare>,
        success: Vec<RequestOp>,
        failure: Vec<RequestOp>,
    }

    Compare {
        key: Bytes,
        #[serde(alias = "rangeEnd")]
        range_end: Bytes,
        target: Choice<CompareTarget>,
        result: Choice<CompareResult>,
        version: Long,
        #[serde(alias = "createRevision")]
        create_revision: Long,
        #[serde(alias = "modRevision")]
        mod_revision: Long,
        value: Bytes,
        lease: Long,
    }

    // One of its fields is there.
    RequestOp {
        #[serde(alias = "requestRange")]
        request_range: Option<Box<RangeRequest>>,
        #[serde(alias = "requestPut")]
        request_put: Option<Box<PutRequest>>,
        #[serde(alias = "requestDeleteRange")]
        request_delete_range: Option<Box<DeleteRangeRequest>>,
        #[serde(alias = "requestTxn")]
        request_txn: Option<Box<TxnRequest>>,
    }

    LeaseGrantRequest {
        #[serde(rename = "TTL")]
        ttl: Long,
        #[serde(rename = "ID")]
        id: Long,
    }

    // Also to keep a lease alive and to revoke it.
    LeaseRequest {
        #[serde(rename = "ID")]
        id: Long,
        keys: bool,
    }

    AuthenticateRequest {
        name: String,
        password: String,
    }

    WatchRequest {
        #[serde(alias = "createRequest")]
        create_request: Option<WatchCreateRequest>,
    }

    WatchCreateRequest {
        key: Bytes,
        #[serde(alias = "rangeEnd")]
        range_end: Bytes,
        #[serde(alias = "startRevision")]
        start_revision: Long,
        #[serde(alias = "progressNotify")]
        progress_notify: bool,
        filters: Vec<Choice<Filter>>,
        #[serde(alias = "watchId")]
        watch_id: Long,
    }
}

answers! {
    Header {
        cluster_id: Long,
        member_id: Long,
        revision: Long,
        raft_term: Long,
    }

    KeyValue {
        key: Bytes,
        create_revision: Long,
        mod_revision: Long,
        version: Long,
        value: Bytes,
        lease: Long,
    }

    RangeResponse {
        kvs: Vec<KeyValue>,
        more: bool,
        count: Long,
    }

    PutResponse {
        prev_kv: Option<KeyValue>,
    }

    DeleteRangeResponse {
        deleted: Long,
        prev_kvs: Vec<KeyValue>,
    }

    TxnResponse {
        succeeded: bool,
        responses: Vec<ResponseOp>,
    }

    // Each request about a lease is answered with some of these fields.
    LeaseResponse {
        #[serde(rename = "ID")]
        id: Long,
        #[serde(rename = "TTL")]
        ttl: Long,
        #[serde(rename = "grantedTTL")]
        granted_ttl: Long,
        keys: Vec<Bytes>,
    }

    AuthenticateResponse {
        token: String,
    }

    MemberListResponse {
        members: Vec<Member>,
    }

    Member {
        #[serde(rename = "ID")]
        id: Long,
        name: String,
        #[serde(rename = "peerURLs")]
        peer_urls: Vec<String>,
        #[serde(rename = "clientURLs")]
        client_urls: Vec<String>,
    }

    StatusResponse {
        version: String,
        #[serde(rename = "dbSize")]
        db_size: Long,
        leader: Long,
        #[serde(rename = "raftIndex")]
        raft_index: Long,
        #[serde(rename = "raftTerm")]
        raft_term: Long,
        #[serde(rename = "raftAppliedIndex")]
        raft_applied_index: Long,
        #[serde(rename = "dbSizeInUse")]
        db_size_in_use: Long,
    }

    WatchResponse {
        watch_id: Long,
        created: bool,
        canceled: bool,
        compact_revision: Long,
        cancel_reason: String,
        events: Vec<Event>,
    }

    Event {
        #[serde(rename = "type")]
        kind: EventType,
        kv: KeyValue,
    }
}

/// The answer to one operation of a transaction.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(super) enum ResponseOp {
    #[serde(rename = "response_range")]
    Range(Headed<RangeResponse>),
    #[serde(rename = "response_put")]
    Put(Headed<PutResponse>),
    #[serde(rename = "response_delete_range")]
    DeleteRange(Headed<DeleteRangeResponse>),
    #[serde(rename = "response_txn")]
    Txn(Headed<TxnResponse>),
}

/// One of the messages in an answer that has several.
#[derive(Debug, Serialize)]
pub(super) struct Streamed<T> {
    pub(super) result: T,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
pub(super) enum EventType {
    #[default]
    Put,
    #[serde(rename = "DELETE")]
    Delete,
}

/// Declares the values of a field. Each has a name and a number.
macro_rules! values {
    ($($name:ident { $first:ident = $first_text:literal $first_number:literal,
        $($value:ident = $text:literal $number:literal,)* })*) => {$(
        #[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Deserialize)]
        pub(super) enum $name {
            #[default]
            #[serde(rename = $first_text, alias = $first_number)]
            $first,
            $(#[serde(rename = $text, alias = $number)] $value,)*
        }
    )*};
}

values! {
    SortOrder { None = "NONE" "0", Ascend = "ASCEND" "1", Descend = "DESCEND" "2", }

    SortTarget {
        Key = "KEY" "0",
        Version = "VERSION" "1",
        Create = "CREATE" "2",
        Mod = "MOD" "3",
        Value = "VALUE" "4",
    }

    CompareTarget {
        Version = "VERSION" "0",
        Create = "CREATE" "1",
        Mod = "MOD" "2",
        Value = "VALUE" "3",
        Lease = "LEASE" "4",
    }

    CompareResult {
        Equal = "EQUAL" "0",
        Greater = "GREATER" "1",
        Less = "LESS" "2",
        NotEqual = "NOT_EQUAL" "3",
    }

    Filter { NoPut = "NOPUT" "0", NoDelete = "NODELETE" "1", }
}
