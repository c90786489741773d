//! What the programs report to operators: log events, their reasons, and health problems.
//!
//! Each is defined once, here. Monitoring and recorded events depend on the names and texts, so
//! they can't change after a release.
//!
//! # The tables of events
//!
//! ```text
//! /// The meaning in docs/guide/reference/events.md. Links are relative to that page.
//! Variant "name" Level TARGET [field, other_field: safe] recorded
//!     => "a sentence with a {field}" if other_field == "value"
//!     => "the sentence otherwise";
//! ```
//!
//! The target, `safe`, `recorded`, the sentences and their conditions are optional.
//! [`EventDefinition`] explains them. [`log_event!`] logs an event.

use std::fmt;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use log::{Level, Log, Metadata, Record};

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

/// Declares an enum of events with their definitions, grouped by the reference page's headings.
macro_rules! events {
    ($(#[$attribute:meta])* $name:ident, default target $default_target:expr; $($heading:literal {$(
        $(#[doc = $doc:literal])+
        $variant:ident $text:literal $level:ident $($target:ident)?
        [$($field:ident $(: $safe:ident)?),*] $($recorded:ident)?
        $(=> $sentence:literal $(if $key:ident == $value:expr)?)*;
    )*})*) => {
        text_enum! { $(#[$attribute])* $name { $($($(#[doc = $doc])+ $variant = $text,)*)* } }

        impl $name {
            /// The event's row in its table.
            #[must_use]
            pub const fn definition(self) -> &'static super::EventDefinition {
                match self {$($($name::$variant => const { &super::EventDefinition {
                    message: || format_args!($text),
                    heading: $heading,
                    level: log::Level::$level,
                    target: optional!($($target)?; $default_target),
                    fields: &[$((stringify!($field), optional!($($safe)?; false))),*],
                    is_recorded: optional!($($recorded)?; false),
                    sentences: &[$(
                        (optional!($(Some((stringify!($key), $value)))?; None), $sentence)
                    ),*],
                } },)*)*}
            }
        }
    };
}

/// The value of an optional part of a row, or the default after the semicolon.
macro_rules! optional {
    (; $default:expr) => {
        $default
    };
    (safe; $default:expr) => {
        true
    };
    (recorded; $default:expr) => {
        true
    };
    ($value:expr; $default:expr) => {
        $value
    };
}

/// Logs an event, with the level and target of its definition unless they are given:
/// `log_event!(LogEvent::Stopped, level: Level::Error; code, reason:% = error)`.
///
/// The fields have the syntax of [`log::log!`]. A field that the definition lacks is a compile error.
#[macro_export]
#[doc(hidden)]
macro_rules! log_event {
    ($event:expr $(, target: $target:expr)? $(, level: $level:expr)?
        $(; $($key:ident $(: $capture:tt)? $(= $value:expr)?),+)?) => {{
        $($(const _: () = assert!(
            $event.definition().accepts_field(stringify!($key)),
            concat!("the event's definition lacks the field ", stringify!($key))
        );)+)?
        let (.., target) = ($event.definition().target, $($target,)?);
        let (.., level) = ($event.definition().level, $($level,)?);
        ::log::log!(logger: $event.definition().logger(), target: target, level,
            $($($key $(: $capture)? $(= $value)?),+;)? "")
    }};
}

mod gate;
mod health;
mod node;
mod reasons;
mod supervisor;

#[doc(inline)]
pub use crate::log_event;
pub use gate::GateLogEvent;
pub use health::HealthCode;
pub use node::LogEvent;
pub use reasons::{
    CloseReason, GoodbyeReason, OverloadedResource, RoleChangeReason, TransferStatus,
    VoteRejectionReason,
};
pub use supervisor::SupervisorLogEvent;

/// A field's name, and the value that it must have.
pub type FieldCondition = (&'static str, &'static str);

/// How an event is logged, recorded and documented.
#[derive(Debug)]
#[non_exhaustive]
pub struct EventDefinition {
    /// Returns the event's name as a literal message.
    message: fn() -> fmt::Arguments<'static>,
    /// The heading below which the reference page lists the event.
    pub heading: &'static str,
    /// The usual level.
    pub level: Level,
    /// The usual [target](crate::log_target).
    pub target: &'static str,
    /// Each field's name, and whether it is `safe`: its text quotes neither client input nor file
    /// contents. `raft-ctl report` redacts any other text.
    pub fields: &'static [(&'static str, bool)],
    /// Whether a node records the event even at level debug, because it helps to explain elections.
    pub is_recorded: bool,
    /// The templates for a node's text log. The first applies whose condition holds and whose
    /// `{FIELD}`s all exist. If none does, the sentence is the field `detail`.
    pub sentences: &'static [(Option<FieldCondition>, &'static str)],
}

impl EventDefinition {
    /// Returns a logger that sets a record's message to the event's name, and passes the record to
    /// the global logger or the [sink](set_event_sink). They get the name from
    /// `record.args().as_str()`, which would be `None` for a formatted message.
    #[must_use]
    pub fn logger(&self) -> impl Log + use<> {
        NamingLogger(self.message)
    }

    /// Whether this is a field of the event, or one that any event may have.
    #[must_use]
    pub const fn accepts_field(&self, name: &str) -> bool {
        const COMMON_FIELDS: &[(&str, bool)] =
            &[("term", true), ("role", true), ("node", true), ("label", true)];
        contains_field(COMMON_FIELDS, name) || contains_field(self.fields, name)
    }
}

static EVENT_SINK: OnceLock<fn(&Record<'_>)> = OnceLock::new();
static LOGGER_READS_EVENTS: AtomicBool = AtomicBool::new(false);

/// Sends all events to `sink` instead of the global logger, which belongs to an application and may
/// ignore their fields. Only the first call has an effect.
pub fn set_event_sink(sink: fn(&Record<'_>)) {
    EVENT_SINK.get_or_init(|| sink);
}

/// Declares that the global logger is one of this project's, which needs each event's name and
/// fields. Events then bypass the [sink](set_event_sink).
pub fn bypass_event_sink() {
    LOGGER_READS_EVENTS.store(true, Ordering::Relaxed);
}

struct NamingLogger(fn() -> fmt::Arguments<'static>);

impl Log for NamingLogger {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        log::logger().enabled(metadata)
    }

    fn log(&self, record: &Record<'_>) {
        let event = record.to_builder().args(self.0()).build();
        match EVENT_SINK.get() {
            Some(sink) if !LOGGER_READS_EVENTS.load(Ordering::Relaxed) => sink(&event),
            _ => log::logger().log(&event),
        }
    }

    fn flush(&self) {}
}

const fn contains_field(fields: &[(&str, bool)], name: &str) -> bool {
    match fields {
        // Unlike `==`, this comparison works at compile time.
        [(field, _), rest @ ..] => field.eq_ignore_ascii_case(name) || contains_field(rest, name),
        [] => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sentences_use_only_the_fields_of_their_event() {
        for event in LogEvent::ALL {
            for (condition, template) in event.definition().sentences {
                let placeholders = template.split(['{', '}']).skip(1).step_by(2);
                for field in placeholders.chain(condition.map(|(field, _)| field)) {
                    assert!(event.definition().accepts_field(field), "{event} lacks {field}");
                }
            }
        }
    }
}
