//! The workers of the storage threads, and the requests that they take.

pub(super) mod file_check;
pub(super) mod file_worker;
pub(super) mod log_writer;
mod retired;
mod scrub;
pub(super) mod shared;
pub(super) mod spares;
pub(super) mod work;
