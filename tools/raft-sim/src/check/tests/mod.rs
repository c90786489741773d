//! Histories that are known to be correct or wrong.

mod brute_force_indexes;
mod brute_force_orders;
mod builder;
mod examples;
mod generator;
mod long_histories;
mod rejected_increments;
mod responses;
mod unknown_writes;
