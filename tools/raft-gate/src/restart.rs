//! Graceful restart without refusing any connection. On SIGUSR2 the gate shuts down but keeps its
//! listening sockets open, and then re-executes its command line. Meanwhile the kernel queues new
//! connections.
//!
//! The process keeps its id, so this works under any supervisor, and as the first process of a container. The
//! sockets are passed as in sd_listen_fds(3), with the first descriptor in `LISTEN_FDS_FIRST_FD`. Other versions
//! of the gate rely on that, and on `--check-config`.

use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{self, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{env, io, thread};

use raft_model::Index;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use signal_hook::consts::{SIGINT, SIGTERM, SIGUSR2};
use signal_hook::iterator::Signals;

/// How long the new binary may take to check the configuration, and how often the gate polls for
/// its exit.
const CONFIG_CHECK_TIMEOUT: Duration = Duration::from_secs(30);
const CONFIG_CHECK_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The variable in which a Sentinel master passes its id to the new binary.
const MASTER_ID_VARIABLE: &str = "RESTARTED_SENTINEL_MASTER";

/// The id under which this process was the Sentinel master before its restart, if it was.
pub(crate) fn inherited_master_id() -> Option<u64> {
    env::var(MASTER_ID_VARIABLE).ok()?.parse().ok()
}

/// The variable in which a gate passes the highest index that it has served to the new binary.
const SERVED_INDEX_VARIABLE: &str = "RESTARTED_SERVED_INDEX";

/// The highest index that this process had served before its restart, if it has restarted.
pub(crate) fn inherited_served_index() -> Option<Index> {
    env::var(SERVED_INDEX_VARIABLE).ok()?.parse().ok().map(Index)
}

/// The state needed for a restart. Dropping it closes its duplicates of the sockets.
pub(crate) struct RestartHandle {
    /// Duplicates of the listening sockets, with consecutive file descriptors.
    sockets: Vec<OwnedFd>,
    is_requested: Arc<AtomicBool>,
    /// Whether a shutdown signal was received. It may arrive after the event loop has exited.
    is_cancelled: Arc<AtomicBool>,
    /// The gate's id, if it is the Sentinel master and must remain so.
    pub(crate) sentinel_master_id: Option<u64>,
    pub(crate) served_index: Index,
}

impl RestartHandle {
    /// Spawns the thread that handles SIGUSR2, which would otherwise terminate the process.
    pub(crate) fn install() -> io::Result<RestartHandle> {
        let mut signals = Signals::new([SIGUSR2])?;
        let restart = RestartHandle {
            sockets: Vec::new(),
            is_requested: Arc::default(),
            is_cancelled: Arc::default(),
            sentinel_master_id: None,
            served_index: Index::ZERO,
        };
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register(signal, Arc::clone(&restart.is_cancelled))?;
        }
        let is_requested = Arc::clone(&restart.is_requested);
        let run = move || {
            for _ in signals.forever() {
                match run_config_check() {
                    Ok(()) => return is_requested.store(true, Ordering::Relaxed),
                    Err(error) => {
                        let detail = "the gate keeps serving as before";
                        gate_event!(NotRestarted; reason:% = error, detail);
                    }
                }
            }
        };
        thread::Builder::new().name("restart".to_owned()).spawn(run)?;
        Ok(restart)
    }

    /// Duplicates the sockets that the new binary will inherit.
    pub(crate) fn duplicate_sockets(&mut self, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut next_fd = 0;
        while let Some(socket) = sockets.get(self.sockets.len()) {
            let duplicate = fcntl_dupfd_cloexec(socket, next_fd)?;
            if duplicate.as_raw_fd() == next_fd {
                self.sockets.push(duplicate);
                next_fd += 1;
            } else {
                // That descriptor is in use, so the sequence starts over at the next free one.
                self.sockets.clear();
                next_fd = duplicate.as_raw_fd();
            }
        }
        Ok(())
    }

    /// Whether a restart was requested and the new binary accepts the configuration.
    pub(crate) fn is_requested(&self) -> bool {
        self.is_requested.load(Ordering::Relaxed)
    }

    /// Replaces the process image. Returns only if that fails or the restart was cancelled.
    pub(crate) fn exec(self) -> io::Result<()> {
        for socket in &self.sockets {
            fcntl_setfd(socket, FdFlags::empty())?;
        }
        let first_fd = self.sockets.first().map_or(0, AsRawFd::as_raw_fd);
        let mut command = current_command();
        command.env("LISTEN_PID", process::id().to_string());
        command.env("LISTEN_FDS", self.sockets.len().to_string());
        command.env("LISTEN_FDS_FIRST_FD", first_fd.to_string());
        command.env(SERVED_INDEX_VARIABLE, self.served_index.0.to_string());
        match self.sentinel_master_id {
            Some(id) => command.env(MASTER_ID_VARIABLE, id.to_string()),
            None => command.env_remove(MASTER_ID_VARIABLE),
        };
        if self.is_cancelled.load(Ordering::Relaxed) { Ok(()) } else { Err(command.exec()) }
    }
}

/// The command line of this process. Unlike `/proc/self/exe`, `argv[0]` resolves to the new binary
/// after an upgrade.
fn current_command() -> Command {
    let mut args = env::args_os();
    let mut command = Command::new(args.next().unwrap_or_default());
    command.args(args);
    command
}

/// Succeeds if the new binary runs and accepts the configuration. The child process prints its
/// errors to the gate's log.
fn run_config_check() -> io::Result<()> {
    let mut child = current_command().arg("--check-config").stdin(Stdio::null()).spawn()?;
    let started_at = Instant::now();
    while child.try_wait()?.is_none() {
        if started_at.elapsed() >= CONFIG_CHECK_TIMEOUT {
            child.kill()?;
        }
        thread::sleep(CONFIG_CHECK_POLL_INTERVAL);
    }
    match child.wait()? {
        status if status.success() => Ok(()),
        status => Err(io::Error::other(format!("--check-config failed with {status}"))),
    }
}
