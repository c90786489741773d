//! The content of a snapshot: the parts that every machine has, around those of the machine itself.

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
