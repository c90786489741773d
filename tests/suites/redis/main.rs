//! Tests of the Redis commands on a standalone store, without a cluster. Many of them compare the
//! replies with those of a real Redis server.

mod budgets;
mod bulk_deletion;
mod cursors;
mod differential;
mod formats;
mod hashes;
mod hyperloglog;
mod invalid_keys;
mod keys;
mod lists;
mod scripts;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod version;
