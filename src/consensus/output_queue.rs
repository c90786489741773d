//! The queue of outputs that the caller drains with `Raft::poll`.

use std::collections::VecDeque;

use raft_model::EntryHeader;

use super::interface::{Output, RequestToken};

/// A FIFO queue of outputs.
///
/// Under load, nearly all outputs are client proposals, thousands per event loop iteration.
/// Proposals at the back of the queue are stored in a separate list, where each takes a fifth of
/// the memory of an [`Output`].
#[derive(Clone, Debug, Default)]
pub(super) struct OutputQueue {
    front: VecDeque<Output>,
    trailing_proposals: VecDeque<(RequestToken, EntryHeader)>,
}

impl OutputQueue {
    /// Queues the output for a client's entry that was just appended to the log.
    pub(super) fn push_proposed(&mut self, token: RequestToken, header: EntryHeader) {
        self.trailing_proposals.push_back((token, header));
    }

    pub(super) fn push_back(&mut self, output: Output) {
        self.front.extend(self.trailing_proposals.drain(..).map(proposal_to_output));
        self.front.push_back(output);
    }

    pub(super) fn extend(&mut self, outputs: impl IntoIterator<Item = Output>) {
        for output in outputs {
            self.push_back(output);
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<Output> {
        if self.front.is_empty() {
            return self.trailing_proposals.pop_front().map(proposal_to_output);
        }
        self.front.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.front.is_empty() && self.trailing_proposals.is_empty()
    }
}

fn proposal_to_output((token, header): (RequestToken, EntryHeader)) -> Output {
    Output::Proposed { token: Some(token), header, configuration: None }
}

#[cfg(test)]
mod tests {
    use raft_model::{EntryKind, Index, LogId, LogTime, Term};

    use super::*;

    #[test]
    fn outputs_are_popped_in_fifo_order() {
        let header = |index| {
            let id = LogId::new(Term(1), Index(index));
            EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }
        };
        let release = |index| Output::ReleaseEntries(Index(index));
        let mut outputs = OutputQueue::default();
        outputs.push_back(release(0));
        for index in 1..=3 {
            outputs.push_proposed(RequestToken(index), header(index));
        }
        outputs.extend([release(4), release(5)]);
        outputs.push_proposed(RequestToken(6), header(6));
        let indexes = std::iter::from_fn(|| outputs.pop_front()).map(|output| match output {
            Output::ReleaseEntries(index) => index.0,
            Output::Proposed { token, header, .. } => {
                assert_eq!(token, Some(RequestToken(header.id.index.0)));
                header.id.index.0
            }
            other => panic!("{other:?}"),
        });
        assert!(indexes.eq(0..=6));
        assert!(outputs.is_empty());
    }
}
