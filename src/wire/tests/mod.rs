//! Tests of the protocol from outside. They compare encoders and reader with each other, with bytes
//! made by hand, and with docs/wire-protocol.md.

mod corruption;
mod frame_reader;
mod handshake;
mod messages;
mod round_trip;
pub(crate) mod samples;
mod spec;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use raft_model::*;

use self::samples::*;
use super::*;
