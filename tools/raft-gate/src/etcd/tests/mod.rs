//! Requests and transactions without a cluster. tests/processes/gate has the rest.

mod http;
mod messages;
mod range;
mod socket;
mod txn;

use super::fields::{Bytes, Long};
use super::messages::KeyValue;

fn key(name: &str, created: i64, written: i64, version: i64, value: &str) -> KeyValue {
    let (key, value) = (Bytes(name.into()), Bytes(value.into()));
    let [create_revision, mod_revision, version, lease] = [created, written, version, 0].map(Long);
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}
