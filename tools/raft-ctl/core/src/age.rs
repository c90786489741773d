//! The age of a stale read.

use std::time::Duration;

use raft_client::Seen;
use raft_ctl_args::Consistency;
use serde::{Serialize, Serializer};

use crate::context::Context;
use crate::output::{self, Seconds};

/// How long before its answer a node last heard from a leader; `None` if it hasn't since its start.
/// The answer may lack everything that was written after that.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Age(Option<Duration>);

impl Age {
    /// The age of a stale answer; other answers have none.
    pub fn of<T>(seen: &Seen<T>, context: &Context) -> Option<Age> {
        (context.global.consistency == Some(Consistency::Stale)).then_some(Age(seen.heard_ago))
    }

    /// The greater of two ages.
    pub fn or_older(self, other: Option<Age>) -> Age {
        let Some(other) = other else { return self };
        Age(self.0.zip(other.0).map(|(one, other)| one.max(other)))
    }

    /// Prints the age beside the answer.
    pub fn print(self) {
        output::note(&format!("note: stale: {}", self.text()));
    }

    pub fn text(self) -> String {
        match self.0 {
            Some(Duration::ZERO) => "the answer of a node that believes it leads".into(),
            Some(ago) => format!("the node heard from a leader {} ago", output::duration(ago)),
            None => "the node has heard from no leader since its start".into(),
        }
    }
}

impl Serialize for Age {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.map(Seconds).serialize(serializer)
    }
}
