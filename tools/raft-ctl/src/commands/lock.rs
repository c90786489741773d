//! `lock` and `elect`: run a command while holding a lock.

use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raft_client::{Failure, Lock, holder};
use raft_ctl_args::{ElectArgs, Holding, LockArgs};
use raft_ctl_core::codes::Code;
use raft_ctl_core::commands::child::POLL_INTERVAL;
use raft_ctl_core::context::Context;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::explain;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, DIM, Output, VERSION, styled};
use raft_ctl_core::signals;
use raft_state::kv::Operation;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::watchdog::{Guarded, NOTICE};

const WHY_LOST: &str =
    "its key was deleted, the cluster wasn't reached in time, or this process was paused";

pub(crate) fn lock(args: &LockArgs, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    hold(&args.name, b"", &args.holding, context, out)
}

pub(crate) fn elect(
    args: &ElectArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match &args.candidate {
        Some(candidate) => {
            let value = input::value(Some(candidate), false)?;
            hold(&args.name, &value, &args.holding, context, out)
        }
        None if args.holding.command.is_empty() => show_elected(&args.name, context, out),
        None => Err(CliError::usage("CANDIDATE is missing: give it before the command")),
    }
}

/// Prints who holds the lock.
fn show_elected(name: &OsString, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let name = input::key(name)?;
    let Some(record) = context.request(|client| holder(client, name))? else {
        match out.is_json() {
            true => out.json(&json!({ "v": VERSION, "elected": null, "token": null }))?,
            false => output::note("no candidate is elected"),
        }
        return Ok(Exit::Negative);
    };
    let value = record.value.unwrap_or_default();
    match out.is_json() {
        true => out
            .json(&json!({ "v": VERSION, "elected": Blob(&value), "token": record.mod_index.0 }))?,
        false => {
            let token = styled(DIM, format!("token {}", record.mod_index));
            out.line(format!("{}  {token}", output::quoted(&value)))?;
        }
    }
    Ok(Exit::Done)
}

fn hold(
    name: &OsString,
    value: &[u8],
    holding: &Holding,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let name = input::key(name)?;
    if context.global.dry_run {
        context.request(|client| holder(client, name))?;
        let key = &[name, b"/lock-"].concat();
        dry_run::permit(dry_run::write(&dry_run::change(Operation::Delete { key })), context)?;
        return dry_run::print("lock", &output::quoted(name), out);
    }
    let failed = |failure: Failure| match failure.is_by_end_of_session() {
        true => lost_in_queue(),
        false => explain::failed(&failure, context),
    };
    let stopped = stopped_by_signal()?;
    let setup = context.setup();
    let mut lock = Lock::queue_up_with(setup, name, value, holding.ttl).map_err(failed)?;
    let waited = wait(&mut lock, holding.wait, &stopped);
    if !matches!(waited, Ok(true)) {
        let released = lock.release();
        waited.and(released).map_err(failed)?;
        let text = match stopped.load(Ordering::Relaxed) {
            true => "stopped before the lock was held",
            false => "another client holds the lock",
        };
        return Err(CliError::new(Code::LockHeld, text).hint("nothing was run"));
    }
    if out.is_json() {
        out.json(&json!({ "v": VERSION, "outcome": "ok", "token": lock.token() }))?;
    } else if holding.command.is_empty() {
        out.line(format!("held  {}", styled(DIM, format!("token {}", lock.token()))))?;
    }
    out.flush()?;
    let mut held = Held { is_gone: watch_place(&lock), lock };
    let used = match holding.command.split_first() {
        Some((program, arguments)) => run(program, arguments, &mut held, &stopped, out.is_json()),
        None => Ok(keep_until_stopped(&mut held, &stopped)),
    };
    let mut lock = held.lock;
    let was_held = !matches!(used, Ok(None)) && is_held(&mut lock);
    if Instant::now() < lock.alive_until() || was_held {
        // Release it after a loss, too: if its key was overwritten, it still exists and blocks
        // other clients.
        let is_released = lock.release().is_ok();
        if !is_released && was_held {
            let left = output::duration(holding.ttl);
            output::note(&format!("the lock couldn't be released; it expires within {left}"));
        }
    }
    match used? {
        Some(exit) if was_held => Ok(exit),
        _ => Err(lost()),
    }
}

/// Returns a flag that is set by the signals that would otherwise end the program, so that it can
/// release the lock first.
fn stopped_by_signal() -> Result<Arc<AtomicBool>, CliError> {
    let stopped = Arc::new(AtomicBool::new(false));
    for signal in signals::unless_nohup(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM]) {
        signal_hook::flag::register(signal, Arc::clone(&stopped))
            .map_err(|error| CliError::local("signals", error))?;
    }
    Ok(stopped)
}

/// Returns a flag that is set as soon as the place in the queue is lost, for example because its
/// key was deleted.
fn watch_place(lock: &Lock) -> Arc<AtomicBool> {
    let is_gone = Arc::new(AtomicBool::new(false));
    let mut place = lock.place();
    let told = Arc::clone(&is_gone);
    // The thread ends with the process.
    thread::spawn(move || {
        while !place.is_gone_within(Duration::MAX) {}
        told.store(true, Ordering::Relaxed);
    });
    is_gone
}

fn lost() -> CliError {
    let hint =
        format!("{WHY_LOST}: check whether another client has changed what the lock protects");
    CliError::new(Code::LockLost, "the lock was lost").hint(hint)
}

fn lost_in_queue() -> CliError {
    CliError::new(Code::SessionForgotten, "the place in the queue for the lock was lost")
        .hint(format!("{WHY_LOST}: the command wasn't run; try again"))
}

/// Whether the lock is still held. It may have been lost while this process was paused.
fn is_held(lock: &mut Lock) -> bool {
    match lock.keep() {
        Ok(()) => true,
        Err(failure) => !failure.is_by_end_of_session() && Instant::now() < lock.alive_until(),
    }
}

/// Waits for the lock. Returns whether it is held.
fn wait(
    lock: &mut Lock,
    patience: Option<Duration>,
    stopped: &AtomicBool,
) -> Result<bool, Failure> {
    let start = Instant::now();
    loop {
        let left = patience.map(|patience| patience.saturating_sub(start.elapsed()));
        let step = left.unwrap_or(Duration::MAX).min(Duration::from_millis(500));
        match lock.acquire(step) {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            // The place may still exist, and a later answer may say that it is the first one.
            Err(failure)
                if failure.is_by_end_of_session()
                    || Instant::now() >= lock.alive_until()
                    || left.is_some_and(|left| left.is_zero()) =>
            {
                return Err(failure);
            }
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
        if left.is_some_and(|left| left.is_zero()) || stopped.load(Ordering::Relaxed) {
            return Ok(false);
        }
    }
}

struct Held {
    lock: Lock,
    /// Whether its place in the queue is gone.
    is_gone: Arc<AtomicBool>,
}

/// Runs the command. Returns its exit code, or `None` if the lock was lost.
fn run(
    program: &OsStr,
    arguments: &[OsString],
    held: &mut Held,
    stopped: &AtomicBool,
    is_json: bool,
) -> Result<Option<Exit>, CliError> {
    let mut command = Guarded::start(program, arguments, held.lock.token(), is_json)?;
    let mut is_ending = false;
    let mut was_stopped = false;
    let ended = held.poll_until(|is_last| {
        // A signal from the terminal has reached the command already. A signal that was sent to
        // this process alone is meant for both.
        if (is_last || stopped.load(Ordering::Relaxed)) && !is_ending {
            is_ending = true;
            was_stopped = stopped.load(Ordering::Relaxed);
            command.terminate();
        }
        command.ended()
    });
    if ended.is_none() {
        command.kill();
    }
    // A command that was ended because the lock was about to expire didn't end by itself.
    Ok(ended.filter(|_| !is_ending || was_stopped))
}

/// Holds the lock until standard input ends or a signal arrives. Returns `None` if it was lost.
fn keep_until_stopped(held: &mut Held, stopped: &Arc<AtomicBool>) -> Option<Exit> {
    let at_end = Arc::clone(stopped);
    thread::spawn(move || {
        // An input that can't be read counts as ended.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        at_end.store(true, Ordering::Relaxed);
    });
    held.poll_until(|_| stopped.load(Ordering::Relaxed).then_some(Exit::Done))
}

impl Held {
    /// Keeps the lock, and calls `ended` at short intervals until it returns a result. The argument
    /// of `ended` says whether the command must end now, because the lock is lost or about to
    /// expire. Returns `None` if there is no result within [`NOTICE`] after that.
    fn poll_until<T>(&mut self, mut ended: impl FnMut(bool) -> Option<T>) -> Option<T> {
        // The time by which the command must have ended, once the lock is lost.
        let mut stop_by: Option<Instant> = None;
        loop {
            let end = stop_by.unwrap_or(self.lock.alive_until());
            let left = end.saturating_duration_since(Instant::now());
            if let Some(result) = ended(left < NOTICE) {
                return Some(result);
            }
            if left.is_zero() {
                return None;
            }
            if stop_by.is_none() && self.is_lost() {
                stop_by = Some(end.min(Instant::now() + NOTICE));
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn is_lost(&mut self) -> bool {
        self.is_gone.load(Ordering::Relaxed)
            || self.lock.wants_to_be_kept()
                && self.lock.keep().is_err_and(|failure| failure.is_by_end_of_session())
    }
}
