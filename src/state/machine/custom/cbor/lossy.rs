//! Detects values that the encoding changes, such as `Some(None)`, which is decoded as `None`. The
//! encoding can't be fixed, because nodes of different versions must agree on it.
//!
//! A check decodes the value again, and compares the two traces. That is too slow for every value.
//! So a process checks each snapshot, but other values only if they have a null inside a `Some`.
//! While the simulator records, it checks them all.
//!
//! A snapshot, request or answer that would change is rejected. A hash or a reply can't fail, since
//! the command has been applied, so the process only warns, once for each kind.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use raft_model::events::{LogEvent, log_event};
use raft_model::log_target;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::trace::{Field, Token, trace};
use super::{from_cbor, to_cbor};
use crate::machine::Error;
use crate::machine::custom::catch_panic;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ValueKind {
    State,
    Request,
    Reply,
    Answer,
}

static HAS_WARNED: [AtomicBool; 4] = [const { AtomicBool::new(false) }; 4];

#[derive(Default)]
struct Recording {
    is_active: bool,
    /// The first problem that hasn't been taken.
    finding: Option<String>,
    /// The simulator's requests that have a null inside a `Some`.
    suspect_requests: BTreeMap<Vec<u8>, Field>,
}

thread_local! {
    static RECORDING: RefCell<Recording> = RefCell::default();
}

/// Checks all values on this thread until [`stop_recording`], and records problems instead of
/// logging them.
pub fn start_recording() {
    RECORDING.with_borrow_mut(|recording| recording.is_active = true);
}

/// Takes the first problem that was recorded since the last call.
pub fn take_finding() -> Option<String> {
    RECORDING.with_borrow_mut(|recording| recording.finding.take())
}

/// Ends the recording, and returns a problem that wasn't taken.
pub fn stop_recording() -> Option<String> {
    RECORDING.take().finding
}

fn is_recording() -> bool {
    RECORDING.with_borrow(|recording| recording.is_active)
}

impl ValueKind {
    /// Turns a problem into a sentence, such as "the state has ...".
    fn describe(self, problem: &str) -> String {
        let subject = match self {
            ValueKind::State => "the state",
            ValueKind::Request => "a command or query",
            ValueKind::Reply => "a reply",
            ValueKind::Answer => "an answer",
        };
        format!("{subject} {problem}")
    }

    fn report(self, problem: &str) {
        let target = if self == ValueKind::Request { log_target::CLIENT } else { log_target::NODE };
        let detail = self.describe(problem);
        if is_recording() {
            RECORDING.with_borrow_mut(|recording| _ = recording.finding.get_or_insert(detail));
        } else if !HAS_WARNED[self as usize].swap(true, Ordering::Relaxed) {
            log_event!(LogEvent::MachineLossyValue, target: target; detail = detail.as_str());
        }
    }

    /// Encodes a value, and reports if its receiver would get something else from `decode`. For a
    /// request or an answer, that is also an error.
    pub(crate) fn encode<T: Serialize>(
        self,
        value: &T,
        decode: fn(&[u8]) -> Result<T, Error>,
    ) -> Result<Vec<u8>, Error> {
        let bytes = to_cbor(value)?;
        let may_fail = matches!(self, ValueKind::Request | ValueKind::Answer);
        let needs_check = may_fail || !HAS_WARNED[self as usize].load(Ordering::Relaxed);
        if is_recording() || (needs_check && find_null_in_some(value).is_some()) {
            // A bug in `Deserialize` must not stop a node that only encodes.
            match catch_panic("decode a value", || Ok(decode(&bytes))) {
                Ok(Ok(decoded)) => match Fingerprint::of(value).compare(self, &decoded) {
                    Err(change) if may_fail => return Err(change.into()),
                    _ => {}
                },
                Ok(Err(error)) => self.report(&format!("can't be decoded again: {error}")),
                Err(_) => self.report("can't be decoded again: `Deserialize` panics"),
            }
        }
        Ok(bytes)
    }
}

/// Encodes a client's command or query.
pub fn encode_request<T: Serialize + DeserializeOwned>(request: &T) -> Result<Vec<u8>, Error> {
    ValueKind::Request.encode(request, from_cbor)
}

/// Encodes a command or query of a [`SerdeMachine`](crate::machine::SerdeMachine) as CBOR. The
/// simulation fails if that turns a `Some` into `None`.
pub fn encode_simulated_request(request: &impl Serialize) -> Result<Vec<u8>, Error> {
    let bytes = to_cbor(request)?;
    // The caller's type needn't be decodable, so `decode_request` completes the check.
    if let Some(field) = find_null_in_some(request) {
        RECORDING.with_borrow_mut(|it| it.suspect_requests.insert(bytes.clone(), field));
    }
    Ok(bytes)
}

/// Decodes a command or query on a node.
pub(crate) fn decode_request<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let request = from_cbor(bytes)?;
    if let Some(field) = RECORDING.with_borrow(|it| it.suspect_requests.get(bytes).copied())
        && find_null_in_some(&request).is_none()
    {
        ValueKind::Request.report(&describe_change(true, field));
    }
    Ok(request)
}

/// Finds the first `Some` whose content is encoded as null.
fn find_null_in_some(value: &impl Serialize) -> Option<Field> {
    let (mut is_in_some, mut found) = (false, None::<Field>);
    trace(value, &mut |token, field| match token {
        Token::Null(_) if is_in_some => found = found.or(Some(field)),
        Token::Newtype(_) => {}
        _ => is_in_some = token == Token::Some,
    });
    found
}

/// A digest of each token in a value, so that the value can be dropped before its copy is decoded.
pub(crate) struct Fingerprint(Vec<u16>);

impl Fingerprint {
    pub(crate) fn of(value: &impl Serialize) -> Fingerprint {
        let mut digests = Vec::new();
        trace(value, &mut |token, _| digests.push(digest(token)));
        Fingerprint(digests)
    }

    /// Reports and returns the first place where `decoded` differs from the original value.
    pub(crate) fn compare(&self, kind: ValueKind, decoded: &impl Serialize) -> Result<(), String> {
        let mut originals = self.0.iter().copied();
        let (mut sum, mut difference) = (0_u64, None);
        trace(decoded, &mut |token, field| {
            let original = originals.next();
            sum += u64::from(digest(token));
            if difference.is_none() && original != Some(digest(token)) {
                difference = Some((original == Some(digest(Token::Some)), field));
            }
        });
        // The sums are equal if only the order differs, as in a `HashMap`.
        if sum != self.0.iter().copied().map(u64::from).sum::<u64>() {
            let (was_some, field) = difference.unwrap_or_default();
            let change = describe_change(was_some, field);
            kind.report(&change);
            return Err(kind.describe(&change));
        }
        Ok(())
    }
}

fn digest(token: Token) -> u16 {
    let (seed, name) = match token {
        Token::Some => (1, ""),
        Token::Null(name) => (2, name),
        Token::Newtype(name) => (3, name),
        Token::Other(name) => (4, name),
    };
    name.bytes().fold(seed, |digest: u16, byte| digest.wrapping_mul(257).wrapping_add(byte.into()))
}

fn describe_change(was_some: bool, field: Field) -> String {
    let place = field.map(|field| format!(" in the field `{field}`")).unwrap_or_default();
    if was_some {
        return format!(
            "has `Some(None)`, `Some(())` or another `Some`{place} that is decoded as `None`: use \
             an enum instead of this `Option`"
        );
    }
    format!(
        "has a value{place} that is decoded as another type or variant: give the variants of an \
         untagged enum distinct encodings, or tag it"
    )
}
