//! Shutting down in good order.

use std::mem;
use std::time::Duration;

use raft_wire::encode_goodbye;

use super::Server;
use super::parts::phase::Phase;
use super::parts::timers::Due;
use crate::connections::connection::ConnectionStage;
use crate::driver::DriverInput;
use crate::exit::Exit;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// How long ago the node was told to stop, if it was.
    #[must_use]
    pub fn leaves_for(&self) -> Option<Duration> {
        self.stopping_since.map(|since| self.now.since(since))
    }

    /// Begins to shut down in good order.
    pub fn begin_to_leave(&mut self) -> Result<(), Exit> {
        self.stopping_since = Some(self.now);
        self.write_commit();
        self.sync_commit();
        let by = self.now + self.settings.config().cluster.shutdown_timeout;
        let Phase::Serving(serving) = &mut self.phase else { return Err(Exit::Clean) };
        self.journal.info("stopping", "the process got a signal to stop");
        self.deadlines.set(Due::Shutdown, by);
        serving.driver.handle(self.now, DriverInput::Stop { by });
        Ok(())
    }

    /// Tells all connected nodes and clients that the node stops, so that they needn't find out.
    pub fn say_goodbye(&mut self, exit: &Exit) {
        let text = match exit {
            Exit::Clean => "the node has stopped",
            _ => "the node is stopping",
        };
        let takes_frames =
            |stage| matches!(stage, ConnectionStage::Node { .. } | ConnectionStage::Client(_));
        for id in self.connections.in_stage(takes_frames) {
            self.send(id, |out| encode_goodbye(text, out));
        }
        for (_, connection) in self.connections.iter_mut() {
            // Sends what the sockets accept at once, and doesn't wait for the rest.
            let _ = connection.write();
        }
    }

    pub(crate) const fn runs_own_machine(&self) -> bool {
        self.machine.name.is_some()
    }

    /// Closes the connections. The process ends right after this, so the state isn't freed: that
    /// would take long with millions of keys.
    pub fn end(self) {
        mem::forget(self.phase);
    }
}
