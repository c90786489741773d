//! TLS and name resolution, for both nodes and clients.

mod resolver;
#[cfg(feature = "tls")]
pub mod tls;

pub use resolver::{LOOKUP_FAILED, resolve};
