//! Reports how out of date the result of a stale read may be.

use std::time::Duration;

use raft_client::ReadResponse;
use raft_ctl_args::Consistency;
use serde::{Serialize, Serializer};

use crate::context::Context;
use crate::output::{self, Seconds};

/// The time between a node's last contact with a leader and its response, or `None` if it has had
/// no contact since it started. The response may lack any write made after that contact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Staleness(Option<Duration>);

impl Staleness {
    /// Returns the staleness of a response, or `None` unless `--consistency stale` is set.
    pub fn from_response<T>(response: &ReadResponse<T>, context: &Context) -> Option<Staleness> {
        (context.global.consistency == Some(Consistency::Stale))
            .then_some(Staleness(response.heard_ago))
    }

    /// Returns the greater of `self` and `other`.
    pub fn max_with(self, other: Option<Staleness>) -> Staleness {
        let Some(other) = other else { return self };
        // No contact at all (`None`) is staler than any duration.
        Staleness(self.0.zip(other.0).map(|(elapsed, other)| elapsed.max(other)))
    }

    /// Prints the staleness as a note on standard error.
    pub fn print(self) {
        output::print_note(&format!("note: stale: {}", self.describe()));
    }

    pub fn describe(self) -> String {
        match self.0 {
            Some(Duration::ZERO) => "read from a node that believes it is the leader".into(),
            Some(elapsed) => {
                format!("the node heard from a leader {} ago", output::format_duration(elapsed))
            }
            None => "the node has heard from no leader since its start".into(),
        }
    }
}

impl Serialize for Staleness {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.map(Seconds).serialize(serializer)
    }
}
