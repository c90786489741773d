//! The protobuf messages of the etcd API, and the requests in which the gate and the client library
//! send them to a node.

#![allow(missing_docs, reason = "not part of the stable API")]

pub mod error;
mod leases;
pub mod messages;
mod raw_protobuf;
mod request;
mod txn_limit;

pub use leases::{Lease, LeaseQuery};
pub use request::{
    ChangeOrigin, EtcdResponse, KeySpan, MAX_INLINE_REQUEST_BYTES, MAX_POLL_SPANS,
    MAX_REQUEST_BYTES, PollRequest, PollResponse, RESPONSE_RANGE_TAG, RESPONSE_TXN_TAG,
    RESPONSES_TAG, RangeResponsePrefix, Request, attached_lease_id, lease_session_name,
    to_key_range,
};
pub use txn_limit::TxnLimit;
