//! The terminal while `top` uses it: one key ends the command, and the earlier screen comes back.

use std::io::{self, Write};
use std::panic;
use std::process;
use std::time::Duration;

use raft_ctl_core::codes::Code;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::output;
use raft_ctl_core::signals;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::termios::{
    LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

/// Shows another screen, without a cursor. Longer lines are cut.
const OPEN: &[u8] = b"\x1b[?1049h\x1b[?25l\x1b[?7l";
const CLOSE: &[u8] = b"\x1b[?7h\x1b[?25h\x1b[?1049l";

/// The terminal of standard input and output. It is restored however the command ends.
pub(super) struct Terminal {
    before: Termios,
}

impl Terminal {
    pub(super) fn take() -> Result<Terminal, CliError> {
        let before = tcgetattr(io::stdin()).map_err(failed)?;
        let restored = before.clone();
        signals::before_end(move |_| {
            // Nothing else may be written to the screen after this.
            let _out = restore(&restored);
            process::exit(i32::from(Exit::Done.number()));
        })?;
        let report = panic::take_hook();
        let restored = before.clone();
        panic::set_hook(Box::new(move |bug| {
            drop(restore(&restored));
            report(bug);
        }));
        let mut own = before.clone();
        own.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        // A shell would continue with the wrong screen after Ctrl-Z.
        own.special_codes[SpecialCodeIndex::VSUSP] = 0;
        let terminal = Terminal { before };
        tcsetattr(io::stdin(), OptionalActions::Now, &own).map_err(failed)?;
        if output::has_cursor() {
            let mut out = io::stdout();
            out.write_all(OPEN).and_then(|()| out.flush()).map_err(CliError::output)?;
        }
        Ok(terminal)
    }

    /// Waits for a key that ends the command, but no longer than this.
    pub(super) fn wants_end_within(&mut self, time: Duration) -> Result<bool, CliError> {
        let start = std::time::Instant::now();
        loop {
            let left = time.saturating_sub(start.elapsed());
            let input = io::stdin();
            let mut asked = [PollFd::new(&input, PollFlags::IN)];
            match poll(&mut asked, Timespec::try_from(left).ok().as_ref()) {
                Ok(0) => return Ok(false),
                Ok(_) => {}
                Err(Errno::INTR) => continue,
                Err(error) => return Err(failed(error)),
            }
            let mut keys = [0; 64];
            let count = rustix::io::read(&input, &mut keys).map_err(failed)?;
            // The terminal may have been closed.
            if count == 0 || keys[..count].iter().any(|key| b"qQ".contains(key)) {
                return Ok(true);
            }
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(restore(&self.before));
    }
}

/// Restores the terminal as far as it still exists. Until the result is dropped, no other thread
/// can write to it.
fn restore(before: &Termios) -> io::StdoutLock<'static> {
    let mut out = io::stdout().lock();
    if output::has_cursor() {
        let _ = out.write_all(CLOSE).and_then(|()| out.flush());
    }
    let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
    out
}

fn failed(error: Errno) -> CliError {
    CliError::new(Code::LocalIo, format!("the terminal can't be used: {error}"))
}
