//! `raft-ctl import` and `raft-ctl export`.

pub mod export;
pub mod import;
