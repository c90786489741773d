//! TLS and name resolution, for both nodes and clients.

#[cfg(feature = "tls")]
#[doc(hidden)]
pub mod compat;
mod resolver;
#[cfg(feature = "tls")]
pub mod tls;

pub use resolver::{LOOKUP_FAILED, resolve};
