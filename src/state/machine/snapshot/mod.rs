//! Snapshot encoding and loading: the parts common to all state machines, which surround the state
//! machine's own data.

mod bookmark;
mod error;
mod image;
mod loader;
mod part;

pub use bookmark::BookmarkManifest;
pub use error::LoadError;
pub(crate) use error::{PartError, ensure_field};
pub use image::SnapshotImage;
pub use loader::ImageLoader;
pub use part::LAYOUT;
pub(super) use part::{ResponseRecord, SessionRecord};
