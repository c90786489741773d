//! The queue of outputs.

use std::collections::VecDeque;

use raft_model::EntryHeader;

use super::io::{Output, Token};

/// Outputs that wait to be carried out, in order.
///
/// Under load, nearly all outputs are client entries, thousands in one turn. They have a list of
/// their own, after the rest, where each takes a fifth of the memory of an [`Output`].
#[derive(Clone, Debug, Default)]
pub(super) struct Outputs {
    rest: VecDeque<Output>,
    proposed: VecDeque<(Token, EntryHeader)>,
}

impl Outputs {
    /// Adds a client's entry, which is the next one of the log.
    pub(super) fn push_proposed(&mut self, token: Token, header: EntryHeader) {
        self.proposed.push_back((token, header));
    }

    pub(super) fn push_back(&mut self, output: Output) {
        self.rest.extend(self.proposed.drain(..).map(proposed));
        self.rest.push_back(output);
    }

    pub(super) fn extend(&mut self, outputs: impl IntoIterator<Item = Output>) {
        for output in outputs {
            self.push_back(output);
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<Output> {
        if self.rest.is_empty() {
            return self.proposed.pop_front().map(proposed);
        }
        self.rest.pop_front()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty() && self.proposed.is_empty()
    }
}

fn proposed((token, header): (Token, EntryHeader)) -> Output {
    Output::Proposed { token: Some(token), header, configuration: None }
}

#[cfg(test)]
mod tests {
    use raft_model::{EntryKind, Index, LogId, LogTime, Term};

    use super::*;

    #[test]
    fn everything_comes_out_in_the_order_in_which_it_went_in() {
        let header = |index| {
            let id = LogId::new(Term(1), Index(index));
            EntryHeader { kind: EntryKind::COMMAND, id, time: LogTime(0) }
        };
        let release = |index| Output::Release(Index(index));
        let mut outputs = Outputs::default();
        outputs.push_back(release(0));
        for index in 1..=3 {
            outputs.push_proposed(Token(index), header(index));
        }
        outputs.extend([release(4), release(5)]);
        outputs.push_proposed(Token(6), header(6));
        let indexes = std::iter::from_fn(|| outputs.pop_front()).map(|output| match output {
            Output::Release(index) => index.0,
            Output::Proposed { token, header, .. } => {
                assert_eq!(token, Some(Token(header.id.index.0)));
                header.id.index.0
            }
            other => panic!("{other:?}"),
        });
        assert!(indexes.eq(0..=6));
        assert!(outputs.is_empty());
    }
}
