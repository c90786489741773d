//! The content of a snapshot: the parts that every machine has, around those of the machine itself.

mod bookmark;
mod error;
mod image;
mod loader;
mod part;

pub use bookmark::Seal;
pub use error::LoadError;
pub(crate) use error::{BadPart, require};
pub use image::Image;
pub use loader::Loader;
pub use part::LAYOUT;
pub(super) use part::{AnswerRecord, SessionRecord};
