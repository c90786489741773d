//! Bounds the age of stale reads.

use std::time::{Duration, Instant};

use raft_model::Index;
use raft_wire::{AdminRequest, DataAge};

use super::Client;
use crate::{ClientError, RejectionReason};

/// The time of a request adds to its bound. One that takes longer than this has probably spent the
/// time on finding a node, so it is repeated.
const SLOW_REQUEST: Duration = Duration::from_millis(100);

/// Bounds the age of the reads that a client makes after [`Client::age_bound`].
#[derive(Clone, Copy, Debug)]
pub struct AgeBound {
    reported: DataAge,
    requested_at: Instant,
}

impl AgeBound {
    /// How old a response with this read index is now, at most. `None` if that is unknown.
    #[must_use]
    pub fn max_age(&self, read_index: Index) -> Option<Duration> {
        self.reported.for_read(read_index, self.requested_at.elapsed())
    }
}

impl Client {
    /// Finds a node that serves stale reads, and asks it how old its data can be.
    #[doc(hidden)]
    pub fn age_bound(&mut self) -> Result<AgeBound, ClientError> {
        let bound = self.request_age_bound()?;
        if bound.requested_at.elapsed() < SLOW_REQUEST {
            return Ok(bound);
        }
        self.request_age_bound()
    }

    fn request_age_bound(&mut self) -> Result<AgeBound, ClientError> {
        let requested_at = Instant::now();
        let reported = DataAge::decode(&self.admin_request(&AdminRequest::DataAge)?)
            .map_err(|error| ClientError::rejected(RejectionReason::Answer(error), Vec::new()))?;
        Ok(AgeBound { reported, requested_at })
    }
}
