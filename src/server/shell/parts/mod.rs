//! The components that hold the shell's state. A component never has access to the whole server. It
//! receives what it needs as arguments, so a function's signature shows everything that it may
//! modify.

pub(super) mod authentication;
pub(super) mod budget;
pub(super) mod certificate_report;
pub(super) mod clock_monitor;
pub(super) mod connection_table;
pub(super) mod join_policy;
pub(super) mod listener;
pub(super) mod observed_addresses;
pub(super) mod own_hosts;
pub(super) mod packet_loss;
pub(super) mod phase;
pub(super) mod priority;
pub(super) mod receive_budget;
pub(super) mod settings;
pub(super) mod timers;
pub(super) mod tls;
pub(super) mod trace;
