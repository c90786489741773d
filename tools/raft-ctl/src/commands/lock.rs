//! `lock` and `elect`: run a command while holding a lock.
//!
//! Each contender creates a key in the lock's queue, bound to its session, and the first in the
//! queue holds the lock. The *token* is the holder's fencing token. `watchdog.rs` ensures that the
//! command doesn't outlive the lock.

use std::ffi::{OsStr, OsString};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use raft_client::{AcquireError, ClientError, Lock, holder};
use raft_ctl_args::{ElectArgs, LockArgs, LockOptions};
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::child::POLL_INTERVAL;
use raft_ctl_core::context::Context;
use raft_ctl_core::diagnose;
use raft_ctl_core::dry_run;
use raft_ctl_core::error::CliError;
use raft_ctl_core::exit::Exit;
use raft_ctl_core::input;
use raft_ctl_core::output::{self, Blob, DIM, JSON_VERSION, Output, styled};
use raft_ctl_core::signals;
use raft_state::kv::Operation;
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};
use signal_hook::iterator::Signals;

use super::lock_cleaner;
use super::watchdog::{GRACE_PERIOD, SupervisedCommand};

const POSSIBLE_LOSS_CAUSES: &str =
    "its key was deleted, the cluster wasn't reached in time, or this process was paused";

pub(crate) fn run_lock(
    args: &LockArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    acquire_and_run(&args.name, b"", &args.options, context, out)
}

pub(crate) fn run_elect(
    args: &ElectArgs,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    match &args.candidate {
        Some(candidate) => {
            let source = input::ValueSource::from_argument(candidate, args.literal, "");
            if !matches!(source, Ok(input::ValueSource::Argument(_))) {
                return Err(CliError::usage("CANDIDATE isn't read from a file; nothing was sent")
                    .hint("write \"$(cat FILE)\", or add --literal for the text itself"));
            }
            acquire_and_run(&args.name, candidate.as_encoded_bytes(), &args.options, context, out)
        }
        None if args.options.command.is_empty() => print_elected(&args.name, context, out),
        None => Err(CliError::usage("CANDIDATE is missing: give it before the command")),
    }
}

/// Prints who holds the lock.
fn print_elected(name: &OsString, context: &Context, out: &mut Output) -> Result<Exit, CliError> {
    let name = input::parse_key(name)?;
    let Some(record) = context.request(|client| holder(client, name))? else {
        if out.is_json() {
            out.print_json(&json!({ "v": JSON_VERSION, "elected": null, "token": null }))?
        } else {
            output::print_note("no candidate is elected")
        }
        return Ok(Exit::NegativeResult);
    };
    let value = record.value.unwrap_or_default();
    if out.is_json() {
        out.print_json(
            &json!({ "v": JSON_VERSION, "elected": Blob(&value), "token": record.mod_index.0 }),
        )?
    } else {
        let token = styled(DIM, format!("token {}", record.mod_index));
        out.print_line(format!("{}  {token}", output::quote(&value)))?;
    }
    Ok(Exit::Success)
}

fn acquire_and_run(
    name: &OsString,
    value: &[u8],
    options: &LockOptions,
    context: &Context,
    out: &mut Output,
) -> Result<Exit, CliError> {
    let name = input::parse_key(name)?;
    if context.global.dry_run {
        context.request(|client| holder(client, name))?;
        // Nothing is deleted. The operation only serves to check for write permission on the
        // queue's keys.
        let key = &[name, b"/lock-"].concat();
        dry_run::check_permission(
            dry_run::to_write_intent(&dry_run::sessionless_command(Operation::Delete { key })),
            context,
        )?;
        return dry_run::print_would_send("lock", &output::quote(name), out);
    }
    let to_cli_error = |error: ClientError| {
        if error.is_session_ended() {
            queue_position_lost_error()
        } else {
            diagnose::to_cli_error(&error, context)
        }
    };
    let stop_requested = register_stop_signals()?;
    let mut user_signals = signals::catch_user_signals()?;
    let setup = context.client_setup();
    let mut lock = Lock::enqueue_with(setup, name, value, options.ttl)
        .inspect_err(|_| lock_cleaner::take_over(options.ttl))
        .map_err(to_cli_error)?;
    let wait_result = wait_for_lock(&mut lock, options.wait, &stop_requested);
    if !matches!(wait_result, Ok(true)) {
        let release_result = release(lock, options.ttl);
        wait_result.and(release_result).map_err(to_cli_error)?;
        let message = if stop_requested.load(Ordering::Relaxed) {
            "stopped before the lock was held"
        } else {
            "another client holds the lock"
        };
        return Err(CliError::new(ErrorCode::LockHeld, message).hint("nothing was run"));
    }
    if out.is_json() {
        out.print_json(&json!({ "v": JSON_VERSION, "outcome": "ok", "token": lock.token() }))?;
    } else if options.command.is_empty() {
        out.print_line(format!("held  {}", styled(DIM, format!("token {}", lock.token()))))?;
    }
    out.flush()?;
    let mut held_lock = HeldLock { is_key_gone: watch_for_loss(&lock), lock };
    let run_result = match options.command.split_first() {
        Some((program, args)) => run_command(
            program,
            args,
            &mut held_lock,
            &stop_requested,
            &mut user_signals,
            out.is_json(),
        ),
        None => Ok(hold_until_stopped(&mut held_lock, &stop_requested)),
    };
    let was_held = !matches!(run_result, Ok(None)) && held_lock.confirm();
    let HeldLock { lock, is_key_gone } = held_lock;
    if !was_held && !is_key_gone.load(Ordering::Relaxed) {
        // The cluster is probably unreachable, so an attempt would only delay the exit code.
        lock_cleaner::spawn(lock.key(), options.ttl);
    } else if release(lock, options.ttl).is_err() && was_held {
        let ttl = output::format_duration(options.ttl);
        output::print_note(&format!("the lock couldn't be released; it expires within {ttl}"));
    }
    match run_result? {
        Some(exit) if was_held => Ok(exit),
        _ => Err(lock_lost_error()),
    }
}

/// Leaves the lock's queue, now or in the background.
fn release(lock: Lock, ttl: Duration) -> Result<(), ClientError> {
    lock.release().inspect_err(|_| lock_cleaner::take_over(ttl))
}

/// Returns a flag that is set by the signals that would otherwise terminate the process, so that it
/// can release the lock first.
fn register_stop_signals() -> Result<Arc<AtomicBool>, CliError> {
    let stop_requested = Arc::new(AtomicBool::new(false));
    for signal in signals::filter_for_nohup(&[SIGHUP, SIGINT, SIGQUIT, SIGTERM]) {
        signal_hook::flag::register(signal, Arc::clone(&stop_requested))
            .map_err(|error| CliError::local_io("signals", error))?;
    }
    Ok(stop_requested)
}

/// Returns a flag that is set as soon as this client loses its position in the lock's queue, for
/// example because its key was deleted.
fn watch_for_loss(lock: &Lock) -> Arc<AtomicBool> {
    let is_key_gone = Arc::new(AtomicBool::new(false));
    let mut waiter = lock.waiter();
    let thread_flag = Arc::clone(&is_key_gone);
    // The thread is detached, and runs at most until the process exits.
    thread::spawn(move || {
        while !waiter.is_gone_within(Duration::MAX) {}
        thread_flag.store(true, Ordering::Relaxed);
    });
    is_key_gone
}

fn lock_lost_error() -> CliError {
    let hint = format!(
        "{POSSIBLE_LOSS_CAUSES}: check whether another client has changed what the lock protects"
    );
    CliError::new(ErrorCode::LockLost, "the lock was lost").hint(hint)
}

fn queue_position_lost_error() -> CliError {
    CliError::new(ErrorCode::SessionForgotten, "the place in the queue for the lock was lost")
        .hint(format!("{POSSIBLE_LOSS_CAUSES}: the command wasn't run; try again"))
}

/// Returns whether the lock was acquired before the timeout or a stop signal.
fn wait_for_lock(
    lock: &mut Lock,
    timeout: Option<Duration>,
    stop_requested: &AtomicBool,
) -> Result<bool, ClientError> {
    let start = Instant::now();
    loop {
        let remaining = timeout.map(|timeout| timeout.saturating_sub(start.elapsed()));
        let attempt_timeout = remaining.unwrap_or(Duration::MAX).min(Duration::from_millis(500));
        match lock.acquire_within(attempt_timeout) {
            Ok(()) => return Ok(true),
            Err(AcquireError::Held) => {}
            // Retry as long as this client may still be queued: a later response may show that it
            // is first.
            Err(AcquireError::Failed(error))
                if error.is_session_ended()
                    || Instant::now() >= lock.alive_until()
                    || remaining.is_some_and(|remaining| remaining.is_zero()) =>
            {
                return Err(error);
            }
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
        if remaining.is_some_and(|remaining| remaining.is_zero())
            || stop_requested.load(Ordering::Relaxed)
        {
            return Ok(false);
        }
    }
}

struct HeldLock {
    lock: Lock,
    /// Set once this client has lost its position in the lock's queue.
    is_key_gone: Arc<AtomicBool>,
}

/// Runs the command. Returns its exit code, or `None` if the lock was lost.
fn run_command(
    program: &OsStr,
    args: &[OsString],
    held_lock: &mut HeldLock,
    stop_requested: &AtomicBool,
    user_signals: &mut Signals,
    is_json: bool,
) -> Result<Option<Exit>, CliError> {
    // A signal from the wait for the lock would kill the command before it has a handler.
    user_signals.pending().for_each(drop);
    let mut command = SupervisedCommand::spawn(program, args, held_lock.lock.token(), is_json)?;
    let mut is_terminating = false;
    let mut was_stop_requested = false;
    let exit = held_lock.poll_until(|must_exit| {
        // A signal from the terminal has reached the command already. A signal that was sent to
        // this process alone is meant for both.
        if (must_exit || stop_requested.load(Ordering::Relaxed)) && !is_terminating {
            is_terminating = true;
            was_stop_requested = stop_requested.load(Ordering::Relaxed);
            command.terminate();
        }
        user_signals.pending().for_each(|signal| command.forward_signal(signal));
        command.try_wait()
    });
    if exit.is_none() {
        command.kill();
    }
    // Discard the exit code if the command was terminated because the lock was about to expire.
    Ok(exit.filter(|_| !is_terminating || was_stop_requested))
}

/// Holds the lock until standard input reaches EOF or a signal arrives. Returns `None` if the lock
/// was lost.
fn hold_until_stopped(held_lock: &mut HeldLock, stop_requested: &Arc<AtomicBool>) -> Option<Exit> {
    let thread_flag = Arc::clone(stop_requested);
    thread::spawn(move || {
        // A read error counts as EOF.
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        thread_flag.store(true, Ordering::Relaxed);
    });
    held_lock.poll_until(|_| stop_requested.load(Ordering::Relaxed).then_some(Exit::Success))
}

impl HeldLock {
    /// Keeps the lock alive, and calls `poll_exit` at short intervals until it returns a result.
    /// The argument of `poll_exit` is true if the command must exit now, because the lock is lost
    /// or about to expire. Returns `None` if there is no result within [`GRACE_PERIOD`] after that.
    fn poll_until<T>(&mut self, mut poll_exit: impl FnMut(bool) -> Option<T>) -> Option<T> {
        // Set once the lock is lost.
        let mut exit_deadline: Option<Instant> = None;
        let start = Instant::now();
        loop {
            let deadline = exit_deadline.unwrap_or(self.lock.alive_until());
            let remaining = deadline.saturating_duration_since(Instant::now());
            if let Some(result) = poll_exit(remaining < GRACE_PERIOD) {
                return Some(result);
            }
            if remaining.is_zero() {
                return None;
            }
            if exit_deadline.is_none() && self.check_lost() {
                exit_deadline = Some(deadline.min(Instant::now() + GRACE_PERIOD));
            }
            // After a short command, the next holder shouldn't wait for a whole interval.
            thread::sleep((start.elapsed() / 8).clamp(POLL_INTERVAL / 100, POLL_INTERVAL));
        }
    }

    /// Renews the lock if that is due, and returns whether it is lost.
    fn check_lost(&mut self) -> bool {
        if !self.is_key_gone.load(Ordering::Relaxed) && self.lock.needs_renewal() {
            self.renew();
        }
        self.is_key_gone.load(Ordering::Relaxed)
    }

    /// Renews the lock, and returns whether it is still held. It may have been lost while this
    /// process was paused.
    fn confirm(&mut self) -> bool {
        self.renew() || Instant::now() < self.lock.alive_until()
    }

    /// Returns whether the renewal has succeeded.
    fn renew(&mut self) -> bool {
        let result = self.lock.renew();
        let is_gone = result.as_ref().is_err_and(ClientError::is_session_ended);
        self.is_key_gone.fetch_or(is_gone, Ordering::Relaxed);
        result.is_ok()
    }
}
