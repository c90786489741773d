//! Black-box tests of the protocol. They check the encoders and the frame reader against each
//! other, against hand-built bytes, and against docs/specs/wire-protocol.md.

mod corruption;
mod frame_reader;
mod handshake;
mod messages;
mod round_trip;
pub(crate) mod samples;
mod spec;
mod write_runs;

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use proptest::prelude::*;
use raft_model::*;

use self::samples::*;
use super::*;
