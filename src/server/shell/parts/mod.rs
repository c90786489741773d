//! The parts of the shell. A part never sees the whole server: it gets what it needs as arguments, so a signature
//! shows all that a function may change.

pub(super) mod authentication;
pub(super) mod budget;
pub(super) mod clock_monitor;
pub(super) mod connection_table;
pub(super) mod join_policy;
pub(super) mod listener;
pub(super) mod observed_addresses;
pub(super) mod phase;
pub(super) mod priority;
pub(super) mod settings;
pub(super) mod timers;
pub(super) mod tls;
pub(super) mod trace;
