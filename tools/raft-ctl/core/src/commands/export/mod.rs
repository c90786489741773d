//! What `export` and `backup export` share: the choice of keys, and the output.

mod selector;
mod writer;

pub use selector::{ExportSelector, ExportedExpiry, ExportedState, STAGING_DIGITS, STAGING_MARKER};
pub use writer::ExportWriter;
