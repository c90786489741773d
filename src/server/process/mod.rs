//! The node as a process: its start, its event loop, and its threads, signals and files.

pub(super) mod banner;
pub(super) mod certificates;
pub(super) mod descriptors;
pub(super) mod directory_watch;
pub(super) mod event_loop;
pub(super) mod misplaced;
pub(super) mod signals;
pub(super) mod start;
pub(super) mod start_monitor;
pub(super) mod threads;
