//! What the programs report to operators: log events, their reasons, and health problems.
//!
//! Each is defined once, here. Monitoring and recorded events depend on the names and texts, so
//! they can't change after a release.

/// Declares an enum whose variants each stand for one text.
macro_rules! text_enum {
    ($(#[$attribute:meta])* $name:ident { $($(#[doc = $doc:literal])* $variant:ident = $text:literal,)* }) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[allow(missing_docs, reason = "a reason's text describes it")]
        #[non_exhaustive]
        pub enum $name {
            $($(#[doc = $doc])* $variant,)*
        }

        impl $name {
            /// All variants, in the order of their definition.
            pub const ALL: &[$name] = &[$($name::$variant),*];

            /// The text in logs and on the wire.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $($name::$variant => $text,)* }
            }

            /// The inverse of `as_str`. `None` for a text that only another release knows.
            #[must_use]
            pub fn parse(text: &str) -> Option<$name> {
                match text { $($text => Some($name::$variant),)* _ => None }
            }

            /// The variant's doc comment, for the reference pages.
            #[must_use]
            pub fn meaning(self) -> &'static str {
                match self { $($name::$variant => concat!($($doc),*),)* }.trim_start()
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

mod health;
mod reasons;

pub use health::HealthCode;
pub use reasons::{
    CloseReason, GoodbyeReason, RoleChangeReason, TransferStatus, VoteRejectionReason,
};
