//! The content of a snapshot: the parts that every machine has, around those of the machine itself.

mod image;
mod loader;
mod part;

pub use image::Image;
pub use loader::LoadError;
pub(crate) use loader::{BadPart, Loader, require};
pub use part::LAYOUT;
pub(super) use part::{AnswerRecord, SessionRecord};
