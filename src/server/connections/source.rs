//! Chooses the local address from which to dial a peer, if the kernel wouldn't choose the node's
//! own address.
//!
//! A firewall may admit only the nodes' configured addresses. But the peer may just as well have no
//! route back to this node's address, or admit only the kernel's choice. So a node starts with its
//! own address, repeats a failed dial from the other one, and keeps the one that works.

use std::net::SocketAddr;
use std::time::Duration;

/// How long a *trial*, a dial from a source that may be filtered, gets to connect. A starting node
/// waits only 2 s for its peers, and must hear them within that time.
pub(crate) const TRIAL_TIMEOUT: Duration = Duration::from_millis(500);

/// Once a source has worked, a failure more likely means that the peer is down. The other source,
/// whose dial may hang, is then tried only after every so many failures.
const FAILURES_PER_FALLBACK: u32 = 5;

/// The local address of an outbound connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    /// The node's own address.
    Own,
    /// The address that the kernel chooses.
    Kernel,
}

/// Chooses the source of the dials to one peer.
#[derive(Debug, Default)]
pub(crate) struct SourceSelector {
    /// The source of the last dial to which the peer replied.
    last_good: Option<Source>,
    /// How many dials have failed since then, not counting fallbacks.
    failure_count: u32,
    /// The latest dial, if it had a choice of sources and got no reply.
    dial: Option<Dial>,
}

#[derive(Clone, Copy, Debug)]
struct Dial {
    remote: SocketAddr,
    source: Source,
    /// Whether this repeats a dial from the other source.
    is_fallback: bool,
    /// How many of this dial and the one that it repeats were refused.
    refusal_count: u8,
    state: DialState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum DialState {
    Pending,
    AwaitingFallback,
    Failed,
}

impl SourceSelector {
    /// Returns the source for a new dial. `has_choice` is whether the two sources differ.
    pub(crate) fn start_dial(&mut self, remote: SocketAddr, has_choice: bool) -> Source {
        let failed = self.dial.take();
        if !has_choice {
            return Source::Kernel;
        }
        let failed = failed
            .filter(|dial| dial.state == DialState::AwaitingFallback && dial.remote == remote);
        let source = match failed.map(|dial| dial.source) {
            Some(Source::Own) => Source::Kernel,
            Some(Source::Kernel) => Source::Own,
            None => self.last_good.unwrap_or(Source::Own),
        };
        self.dial = Some(Dial {
            remote,
            source,
            is_fallback: failed.is_some(),
            refusal_count: failed.map_or(0, |dial| dial.refusal_count),
            state: DialState::Pending,
        });
        source
    }

    /// Records that the peer has replied to the latest dial's hello. An established connection
    /// isn't enough, since a proxy may close it because of its source.
    pub(crate) fn on_reply(&mut self) {
        // A dial has no choice while the node's own host name isn't resolved yet.
        let source = self.dial.take().map_or(Source::Kernel, |dial| dial.source);
        (self.last_good, self.failure_count) = (Some(source), 0);
    }

    /// Whether the latest dial uses a source other than the one that is most likely to work.
    pub(crate) fn is_trial(&self) -> bool {
        self.dial.is_some_and(|dial| dial.source != self.last_good.unwrap_or(Source::Kernel))
    }

    /// Records that the latest dial has failed. Returns the address to dial from the other source,
    /// if that should be tried now.
    pub(crate) fn on_failed(&mut self) -> Option<SocketAddr> {
        let dial = self.dial.as_mut().filter(|dial| dial.state == DialState::Pending)?;
        dial.state = DialState::Failed;
        if dial.is_fallback {
            return None;
        }
        self.failure_count = self.failure_count.wrapping_add(1);
        if self.last_good.is_some() && !self.failure_count.is_multiple_of(FAILURES_PER_FALLBACK) {
            return None;
        }
        dial.state = DialState::AwaitingFallback;
        Some(dial.remote)
    }

    /// Records that the latest dial was refused. Returns whether that shows a closed port, and not
    /// just a firewall that rejects this source.
    pub(crate) fn on_refused(&mut self) -> bool {
        let Some(dial) = &mut self.dial else { return true };
        dial.refusal_count = dial.refusal_count.saturating_add(1);
        self.last_good == Some(dial.source) || (dial.is_fallback && dial.refusal_count > 1)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{IpAddr, Ipv4Addr};

    use super::*;

    const PEER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 0, 0, 2)), 3111);

    #[test]
    fn single_source_has_no_fallback_and_its_refusal_counts() {
        let mut selector = SourceSelector::default();
        assert_eq!(selector.start_dial(PEER, false), Source::Kernel);
        assert_eq!(selector.on_failed(), None);
        assert!(selector.on_refused());
    }

    #[test]
    fn source_that_works_is_kept_and_the_other_is_still_tried() {
        let mut selector = SourceSelector::default();
        assert_eq!(selector.start_dial(PEER, true), Source::Own);
        assert_eq!(selector.on_failed(), Some(PEER));
        assert_eq!(selector.start_dial(PEER, true), Source::Kernel);
        selector.on_reply();
        assert_eq!(selector.on_failed(), None, "an established connection has closed");
        for count in 1..=FAILURES_PER_FALLBACK {
            assert_eq!(selector.start_dial(PEER, true), Source::Kernel);
            assert_eq!(selector.on_failed().is_some(), count == FAILURES_PER_FALLBACK);
        }
        assert_eq!(selector.start_dial(PEER, true), Source::Own);
        assert_eq!(selector.on_failed(), None);
        assert_eq!(selector.start_dial(PEER, true), Source::Kernel);
    }

    #[test]
    fn only_a_source_that_may_be_filtered_gets_a_short_trial() {
        let mut selector = SourceSelector::default();
        selector.start_dial(PEER, true);
        assert!(selector.is_trial());
        selector.on_reply();
        assert_eq!((selector.start_dial(PEER, true), selector.is_trial()), (Source::Own, false));
        selector.start_dial(PEER, false);
        selector.on_reply();
        assert_eq!((selector.start_dial(PEER, true), selector.is_trial()), (Source::Kernel, false));
    }

    #[test]
    fn refusal_counts_only_from_both_sources_or_from_one_that_has_worked() {
        let mut selector = SourceSelector::default();
        for is_first_refused in [false, true] {
            selector.start_dial(PEER, true);
            selector.on_failed();
            assert!(!(is_first_refused && selector.on_refused()));
            selector.start_dial(PEER, true);
            selector.on_failed();
            assert_eq!(selector.on_refused(), is_first_refused);
        }
        selector.start_dial(PEER, true);
        selector.on_reply();
        selector.start_dial(PEER, true);
        selector.on_failed();
        assert!(selector.on_refused());
    }
}
