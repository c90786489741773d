//! Tests the checker on histories that are known to be legal or illegal.

mod brute_force_indexes;
mod brute_force_orders;
mod builder;
mod examples;
mod generator;
mod long_histories;
mod rejected_increments;
mod responses;
mod unknown_writes;
