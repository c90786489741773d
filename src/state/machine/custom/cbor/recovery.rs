//! Decodes snapshots and responses, including those that [`from_cbor`] can't read.

use std::panic::resume_unwind;
use std::{io, thread};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::addresses::{AddressGuesses, SEARCHES};
use super::decoder::{ValueError, decode};
use super::items::ItemReader;
use super::{from_cbor, to_cbor};
use crate::machine::Error;

/// A response is decoded on the caller's stack, so it has the same limit as in ciborium.
const MAX_RESPONSE_DEPTH: usize = 256;

/// A state is decoded on a stack that has room for this many levels. Unused pages cost no memory.
const MAX_STATE_DEPTH: usize = 16 << 10;
const STACK_BYTES_PER_LEVEL: usize = 16 << 10;

/// A search for the addresses ends after `max(MIN_ATTEMPTS, SEARCH_BYTES / length)` attempts.
const MIN_ATTEMPTS: usize = 16;
const SEARCH_BYTES: usize = 8 << 20;

/// How a decoded value's encoding compares with the bytes that it came from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ElementOrder {
    /// They are identical.
    Kept,
    /// They differ only in the order within collections, as for a `HashMap`.
    Changed,
}

/// Decodes the state that has these bytes as its encoding.
pub(crate) fn decode_state<T: Serialize + DeserializeOwned + Send>(
    bytes: &[u8],
) -> Result<(T, ElementOrder), Error> {
    // A snapshot that earlier versions can load must keep its meaning.
    if let Ok(state) = from_cbor(bytes)
        && first_difference(&state, bytes).is_none()
    {
        return Ok((state, ElementOrder::Kept));
    }
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("raft-decode".to_owned());
        let builder = builder.stack_size(MAX_STATE_DEPTH * STACK_BYTES_PER_LEVEL);
        let thread = builder.spawn_scoped(scope, || recover(bytes, MAX_STATE_DEPTH))?;
        thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    })
}

/// Decodes a reply or an answer. The node's version of the type may differ from the client's.
pub fn decode_response<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    from_cbor(bytes)
        .or_else(|error| recover(bytes, MAX_RESPONSE_DEPTH).map(|(value, _)| value).or(Err(error)))
}

enum AttemptError {
    Undecodable(ValueError),
    /// The decoded value's encoding differs from this offset on.
    Differs(usize),
}

/// Searches for a value with the given encoding.
fn recover<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    max_depth: usize,
) -> Result<(T, ElementOrder), Error> {
    let mut guesses = AddressGuesses::new(bytes);
    let mut cause = None;
    'searches: for compared in SEARCHES {
        guesses.restart(compared);
        for attempt_count in 0..MIN_ATTEMPTS.max(SEARCH_BYTES / bytes.len().max(1)) {
            let result = attempt(bytes, &guesses, max_depth);
            let rejections = guesses.take_rejections();
            let error = match result {
                Ok(decoded) => return Ok(decoded),
                Err(error) => error,
            };
            let has_new_guess = match &error {
                AttemptError::Undecodable(_) => {
                    rejections.last().is_some_and(|offset| guesses.rule_out(*offset))
                }
                // Either a type took the text for a string, or serde discarded a rejection.
                AttemptError::Differs(start) => {
                    let rejected = rejections.iter().find(|offset| *offset >= start);
                    guesses.rule_out(*start) || rejected.is_some_and(|at| guesses.rule_out(*at))
                }
            };
            // A wrong guess causes errors of its own, so prefer the first that isn't a rejection.
            if matches!(
                cause,
                None | Some(AttemptError::Undecodable(ValueError { rejects_text: true, .. }))
            ) {
                cause = Some(error);
            }
            match (has_new_guess, attempt_count) {
                (true, _) => {}
                (false, 0) => break 'searches,
                (false, _) => break,
            }
        }
    }
    Err(match cause.expect("an attempt has failed") {
        AttemptError::Undecodable(error) => error.into(),
        AttemptError::Differs(offset) => format!(
            "the decoded state has a different hash, because its encoding differs from byte \
             {offset} on"
        )
        .into(),
    })
}

fn attempt<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
    guesses: &AddressGuesses,
    max_depth: usize,
) -> Result<(T, ElementOrder), AttemptError> {
    let value = decode(bytes, guesses, max_depth).map_err(AttemptError::Undecodable)?;
    let Some(offset) = first_difference(&value, bytes) else {
        return Ok((value, ElementOrder::Kept));
    };
    // A large integer is one more level for the hash than for the decoder.
    let hash = |bytes: &[u8]| ItemReader::new(bytes).unordered_hash(max_depth + 1).ok();
    let encoded = to_cbor(&value).ok().filter(|encoded| encoded.len() == bytes.len());
    match encoded.and_then(|encoded| hash(&encoded)) {
        Some(new_hash) if hash(bytes) == Some(new_hash) => Ok((value, ElementOrder::Changed)),
        _ => Err(AttemptError::Differs(offset)),
    }
}

/// The first offset at which the value's encoding differs from `bytes`. Allocates nothing.
fn first_difference(value: &impl Serialize, bytes: &[u8]) -> Option<usize> {
    let mut unmatched = PrefixMatcher(bytes);
    let is_prefix = ciborium::into_writer(value, &mut unmatched).is_ok();
    (!is_prefix || !unmatched.0.is_empty()).then(|| bytes.len() - unmatched.0.len())
}

/// Strips what is written from the start of a slice, and fails if the slice doesn't start with it.
struct PrefixMatcher<'a>(&'a [u8]);

impl io::Write for PrefixMatcher<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 = self.0.strip_prefix(bytes).ok_or(io::ErrorKind::InvalidData)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
