//! Terminal handling for `top`: switches to the alternate screen, waits for the quit key, and
//! restores the terminal on exit.

use std::io::{self, Write};
use std::panic;
use std::process;
use std::time::Duration;

use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output;
use raft_ctl_core::signals;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

/// Switches to the alternate screen, hides the cursor and disables line wrapping.
const ENTER_ALT_SCREEN: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE_ALT_SCREEN: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";

/// Controls the terminal of standard input and output, and restores it no matter how the command
/// exits.
pub(super) struct TerminalGuard {
    original_termios: Termios,
}

impl TerminalGuard {
    pub(super) fn acquire() -> Result<TerminalGuard, CliError> {
        let original_termios = tcgetattr(io::stdin()).map_err(terminal_error)?;
        let saved = original_termios.clone();
        signals::on_termination(move |_| {
            // Nothing else may be written to the screen after this.
            let _stdout_lock = restore(&saved);
            process::exit(i32::from(Exit::Success.code()));
        })?;
        let previous_hook = panic::take_hook();
        let saved = original_termios.clone();
        panic::set_hook(Box::new(move |info| {
            drop(restore(&saved));
            previous_hook(info);
        }));
        let mut termios = original_termios.clone();
        termios.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        // Disable Ctrl-Z, after which the user's shell would be left on the alternate screen.
        termios.special_codes[SpecialCodeIndex::VSUSP] = 0;
        let terminal = TerminalGuard { original_termios };
        tcsetattr(io::stdin(), OptionalActions::Now, &termios).map_err(terminal_error)?;
        if output::supports_cursor_movement() {
            let mut out = io::stdout();
            out.write_all(ENTER_ALT_SCREEN)
                .and_then(|()| out.flush())
                .map_err(CliError::stdout_io)?;
        }
        Ok(terminal)
    }

    /// Waits up to `timeout` for the quit key. Returns whether the command should exit.
    pub(super) fn wait_for_quit(&mut self, timeout: Duration) -> Result<bool, CliError> {
        let start = std::time::Instant::now();
        loop {
            let remaining = timeout.saturating_sub(start.elapsed());
            let stdin = io::stdin();
            let mut fds = [PollFd::new(&stdin, PollFlags::IN)];
            match poll(&mut fds, Timespec::try_from(remaining).ok().as_ref()) {
                Ok(0) => return Ok(false),
                Ok(_) => {}
                Err(Errno::INTR) => continue,
                Err(error) => return Err(terminal_error(error)),
            }
            let mut keys = [0; 64];
            let bytes_read = rustix::io::read(&stdin, &mut keys).map_err(terminal_error)?;
            // The terminal may have been closed.
            if bytes_read == 0 || keys[..bytes_read].iter().any(|key| b"qQ".contains(key)) {
                return Ok(true);
            }
        }
    }
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        drop(restore(&self.original_termios));
    }
}

/// Restores the terminal, if it still exists. No other thread can write to it until the returned
/// lock is dropped.
fn restore(original: &Termios) -> io::StdoutLock<'static> {
    let mut out = io::stdout().lock();
    if output::supports_cursor_movement() {
        let _ = out.write_all(LEAVE_ALT_SCREEN).and_then(|()| out.flush());
    }
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, original);
    out
}

fn terminal_error(error: Errno) -> CliError {
    CliError::new(ErrorCode::LocalIo, format!("the terminal can't be used: {error}"))
}
