//! The messages of etcd's API, and the requests in which the gate and the client library send them to a node.

#![allow(missing_docs, reason = "this is no stable API")]

mod encoded;
mod leases;
mod limit;
pub mod messages;
pub mod problem;
mod request;

pub use leases::{Lease, LeaseQuery};
pub use limit::TxnLimit;
pub use request::{
    ANSWER_TXN_TAG, Answer, Changes, MAX_REQUEST_BYTES, MAX_SPANS, Poll, QUICK_REQUEST_BYTES,
    RESPONSE_RANGE_TAG, RESPONSES_TAG, RangeStart, Request, Span, lease_of, range_of, session_name,
};
