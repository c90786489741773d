//! The stable API. Each module lists its re-exports explicitly, so a new public item in an inner
//! crate never becomes stable by accident. A re-export with `no_inline` only lets a program name a
//! type from a stable signature; its fields and methods aren't stable.

#[cfg(feature = "node")]
pub mod cli;
pub mod client;
pub mod config;
#[cfg(feature = "node")]
pub mod embedded;
pub mod kv;
pub mod machine;
pub mod model;
#[cfg(feature = "tls")]
pub mod tls;
pub mod wire;
