//! Tests in which the leader is replaced.

mod failover;
mod leader;
mod reads;
