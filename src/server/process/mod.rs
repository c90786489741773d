//! The node as an OS process: startup, the event loop, threads, signals and files.

pub(super) mod banner;
pub(super) mod certificates;
pub(super) mod cut_off;
mod directory_watcher;
pub(super) mod event_loop;
pub(super) mod fd_limit;
mod member_record;
mod memory_rlimit;
pub(super) mod misplaced_data;
mod precise_timer;
pub(super) mod signals;
pub(super) mod startup;
pub(super) mod startup_monitor;
pub(super) mod threads;
