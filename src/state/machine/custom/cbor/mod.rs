//! The encoding of a [`SerdeMachine`](crate::machine::SerdeMachine), and the checks that its values
//! survive it.
//!
//! All versions must give a logged command the same meaning, so commands are only ever decoded by
//! [`from_cbor`]. It can't read everything that [`to_cbor`] writes. Snapshots and responses
//! therefore fall back to `recovery`, whose result counts only if it has the original encoding.

mod addresses;
mod decoder;
mod items;
pub mod lossy;
mod recovery;
mod trace;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::recovery::decode_response;
pub(crate) use self::recovery::{ElementOrder, decode_state};
use crate::machine::Error;

/// Encodes a command, query, reply or state of a [`SerdeMachine`](crate::machine::SerdeMachine) as
/// CBOR.
pub fn to_cbor(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes)?;
    Ok(bytes)
}

/// Decodes the output of [`to_cbor`]. Rejects trailing bytes.
pub fn from_cbor<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<T, Error> {
    let value = ciborium::from_reader(&mut bytes).map_err(|error| match error {
        ciborium::de::Error::Semantic(_, message) => message,
        other => format!("it isn't CBOR: {other}"),
    })?;
    match bytes.len() {
        0 => Ok(value),
        trailing_len => Err(format!("{trailing_len} bytes follow the CBOR").into()),
    }
}
