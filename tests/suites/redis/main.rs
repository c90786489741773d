//! The commands of Redis on a store without a cluster, held against a real Redis.

mod budgets;
mod cursors;
mod formats;
mod hashes;
mod hyperloglog;
mod impossible_keys;
mod keys;
mod lists;
mod making_room;
mod scripts;
mod sets;
mod sorted_sets;
mod streams;
mod strings;
mod twin;
mod version;
