//! The names of earlier versions.

#[deprecated = "use `BootstrapReply`"]
pub use super::BootstrapReply as FoundingReply;
#[deprecated = "use `encode_bootstrap`"]
pub use super::encode_bootstrap as encode_founding;
#[deprecated = "use `encode_checkpoint_report`"]
pub use super::encode_checkpoint_report as encode_point_report;
