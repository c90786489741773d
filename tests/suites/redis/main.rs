//! The commands of Redis on a store without a cluster, held against a real Redis.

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
