//! A restart that refuses no connection. On SIGUSR2 the gate shuts down, but keeps its listening sockets, and
//! then executes its command line again. Meanwhile the kernel queues new connections.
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

use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use signal_hook::consts::{SIGINT, SIGTERM, SIGUSR2};
use signal_hook::iterator::Signals;

/// How long the next program may take to check the configuration, and how often the gate looks for its end.
const CHECK_TIME: Duration = Duration::from_secs(30);
const CHECK_PAUSE: Duration = Duration::from_millis(10);

/// What a restart needs. Dropping it closes its copies of the sockets.
pub(crate) struct Restart {
    /// Copies of the listening sockets, with consecutive descriptors.
    sockets: Vec<OwnedFd>,
    is_due: Arc<AtomicBool>,
    /// Whether a signal has said to stop. It may come after the event loop has ended.
    is_cancelled: Arc<AtomicBool>,
}

impl Restart {
    /// Starts the thread that handles SIGUSR2, which would otherwise end the process.
    pub(crate) fn on_signal() -> io::Result<Restart> {
        let mut requests = Signals::new([SIGUSR2])?;
        let restart =
            Restart { sockets: Vec::new(), is_due: Arc::default(), is_cancelled: Arc::default() };
        for signal in [SIGTERM, SIGINT] {
            signal_hook::flag::register(signal, Arc::clone(&restart.is_cancelled))?;
        }
        let is_due = Arc::clone(&restart.is_due);
        let watch = move || {
            for _ in requests.forever() {
                match check_next_program() {
                    Ok(()) => return is_due.store(true, Ordering::Relaxed),
                    Err(error) => {
                        let detail = "the gate keeps serving as before";
                        log::error!(reason:% = error, detail; "not_restarted");
                    }
                }
            }
        };
        thread::Builder::new().name("restart".to_owned()).spawn(watch)?;
        Ok(restart)
    }

    /// Copies the sockets that the next program gets.
    pub(crate) fn keep(&mut self, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
        let mut wanted = 0;
        while let Some(socket) = sockets.get(self.sockets.len()) {
            let copy = fcntl_dupfd_cloexec(socket, wanted)?;
            if copy.as_raw_fd() == wanted {
                self.sockets.push(copy);
                wanted += 1;
            } else {
                // That descriptor is in use, so the series begins again at the next free one.
                self.sockets.clear();
                wanted = copy.as_raw_fd();
            }
        }
        Ok(())
    }

    /// Whether a restart was asked for, and the next program accepts the configuration.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(Ordering::Relaxed)
    }

    /// Replaces this program. It returns only if that fails, or was cancelled.
    pub(crate) fn execute(self) -> io::Result<()> {
        for socket in &self.sockets {
            fcntl_setfd(socket, FdFlags::empty())?;
        }
        let first = self.sockets.first().map_or(0, AsRawFd::as_raw_fd);
        let mut command = own_command();
        command.env("LISTEN_PID", process::id().to_string());
        command.env("LISTEN_FDS", self.sockets.len().to_string());
        command.env("LISTEN_FDS_FIRST_FD", first.to_string());
        if self.is_cancelled.load(Ordering::Relaxed) { Ok(()) } else { Err(command.exec()) }
    }
}

/// The command line of this process. Unlike `/proc/self/exe`, its first word leads to an upgraded program.
fn own_command() -> Command {
    let mut words = env::args_os();
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words);
    command
}

/// Succeeds if the next program runs and accepts the configuration. It prints its errors into the gate's log.
fn check_next_program() -> io::Result<()> {
    let mut check = own_command().arg("--check-config").stdin(Stdio::null()).spawn()?;
    let began = Instant::now();
    while check.try_wait()?.is_none() {
        if began.elapsed() >= CHECK_TIME {
            check.kill()?;
        }
        thread::sleep(CHECK_PAUSE);
    }
    match check.wait()? {
        status if status.success() => Ok(()),
        status => Err(io::Error::other(format!("--check-config has ended with {status}"))),
    }
}
