//! Parses the XML in S3 responses. Namespaces are ignored: Google uses its own, and Backblaze may
//! send none.

use std::num::NonZeroUsize;

use quick_xml::de::Deserializer;
use serde::de::DeserializeOwned;

/// How many tags and texts may wait while a list is read. A listing page has about 30,000.
const MAX_BUFFERED_EVENTS: usize = 100_000;

/// Returns `None` unless `text` is a complete document of this type. A struct matches any root
/// element, and an enum only the names of its variants.
pub(super) fn parse<T: DeserializeOwned>(text: &str) -> Option<T> {
    let mut deserializer = Deserializer::from_str(text);
    T::deserialize(deserializer.event_buffer_size(NonZeroUsize::new(MAX_BUFFERED_EVENTS))).ok()
}
