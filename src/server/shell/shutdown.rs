//! Graceful shutdown.

use std::mem;
use std::time::Duration;

use raft_model::events::{GoodbyeReason, LogEvent};
use raft_wire::encode_goodbye;

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use crate::connections::connection::ConnectionStage;
use crate::driver::DriverInput;
use crate::exit::ExitReason;
use crate::io_trait::Io;

impl<I: Io> Server<I> {
    /// Returns the time since shutdown was requested, if it was.
    #[must_use]
    pub fn shutdown_elapsed(&self) -> Option<Duration> {
        self.stopping_since.map(|since| self.now.since(since))
    }

    /// Starts a graceful shutdown.
    pub fn start_shutdown(&mut self) -> Result<(), ExitReason> {
        self.stopping_since = Some(self.now);
        self.write_commit_index();
        self.persist_provenance();
        let deadline = self.now + self.settings.config().cluster.shutdown_timeout;
        let NodePhase::Serving(serving) = &mut self.phase else { return Err(ExitReason::Clean) };
        self.logger.log(LogEvent::Stopping, "the process got a signal to stop");
        self.deadlines.set(TimerKind::Shutdown, deadline);
        serving.driver.handle(self.now, DriverInput::Stop { deadline });
        Ok(())
    }

    /// The reason with which the node exits once `ShutdownTimeout` has passed.
    pub(super) fn exit_at_shutdown_timeout(&self) -> ExitReason {
        let Some(driver) = self.driver() else { return ExitReason::ShutdownTimedOut };
        match driver.pending_failure() {
            Some(error) => error.clone().into(),
            None if driver.is_log_closed() => ExitReason::Clean,
            None => ExitReason::ShutdownTimedOut,
        }
    }

    /// Notifies all connected peers and clients that this node is stopping, so that they don't have
    /// to detect it.
    pub fn send_goodbyes(&mut self, exit: &ExitReason) {
        let reason = match exit {
            ExitReason::Clean => GoodbyeReason::Stopped,
            _ => GoodbyeReason::Failing,
        };
        let is_established =
            |stage| matches!(stage, ConnectionStage::Peer { .. } | ConnectionStage::Client(_));
        for id in self.connections.ids_in_stage(is_established) {
            self.send(id, |out| encode_goodbye(reason.as_str(), out));
        }
        for (_, connection) in self.connections.iter_mut() {
            // Send what the socket accepts without blocking, and don't wait for the rest.
            let _ = connection.write();
        }
    }

    pub(crate) const fn has_custom_machine(&self) -> bool {
        self.machine_type.name.is_some()
    }

    /// Closes the connections and leaks the state. The process exits right afterwards, and freeing
    /// millions of keys would be slow.
    pub fn close_and_leak_state(self) {
        mem::forget(self.phase);
    }
}
