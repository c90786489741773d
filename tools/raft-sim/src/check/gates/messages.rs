//! Checks the messages that clients of gates publish and receive on one pub/sub channel. Each
//! message is a unique number, assigned in the order of generation. The log contains the published
//! messages.
//!
//! - An acknowledged message is in the log exactly once, and a rejected message never is.
//! - A subscriber receives a contiguous run of the log's messages, in order.
//! - That run starts early enough: no message that was sent after the gate confirmed the
//!   subscription precedes it in the log.

use std::collections::BTreeMap;

use super::WriteStatus;

/// An index into `PubSubHistory::subscriptions`. Subscriptions that have ended stay in that list.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubscriptionId(usize);

#[derive(Debug, Default)]
pub(super) struct PubSubHistory {
    /// Each message that was sent, and its outcome as known to the publisher.
    publications: BTreeMap<u64, WriteStatus>,
    /// The most recently acknowledged message.
    last_acknowledged: Option<u64>,
    subscriptions: Vec<Subscription>,
}

#[derive(Debug)]
struct Subscription {
    /// The first message that was sent after the gate confirmed the subscription. Messages are
    /// numbered as they are sent, so the subscriber must not skip this or any higher message that
    /// is in the log.
    first_required: u64,
    /// The messages that the subscriber received, in order of arrival.
    received: Vec<u64>,
}

impl PubSubHistory {
    pub(super) fn record_publication(&mut self, message: u64, status: WriteStatus) {
        self.publications.insert(message, status);
        if status == WriteStatus::Acknowledged {
            self.last_acknowledged = Some(message);
        }
    }

    pub(super) fn record_subscription(&mut self, first_required: u64) -> SubscriptionId {
        self.subscriptions.push(Subscription { first_required, received: Vec::new() });
        SubscriptionId(self.subscriptions.len() - 1)
    }

    pub(super) fn record_delivery(&mut self, id: SubscriptionId, message: u64) {
        self.subscriptions[id.0].received.push(message);
    }

    /// Returns the last acknowledged message, if the subscriber must receive it and hasn't yet. A
    /// simulation doesn't end while such a message is missing. There is no need to wait for earlier
    /// messages, since [`PubSubHistory::check`] detects gaps.
    pub(super) fn missing_message(&self, id: SubscriptionId) -> Option<u64> {
        let Subscription { first_required, received } = &self.subscriptions[id.0];
        self.last_acknowledged.filter(|last| last >= first_required && !received.contains(last))
    }

    /// Checks the module's rules at the end of a simulation. `published` holds the messages in log
    /// order.
    pub(super) fn check(&self, published: &[u64]) -> Result<(), String> {
        let mut positions = BTreeMap::new();
        for (position, message) in published.iter().enumerate() {
            let earlier_position = positions.insert(*message, position);
            if earlier_position.is_some() {
                return Err(format!("message {message} was published twice"));
            }
        }
        for (message, status) in &self.publications {
            match (status, positions.contains_key(message)) {
                (WriteStatus::Acknowledged, false) => {
                    return Err(format!(
                        "message {message} was acknowledged, but isn't in the log"
                    ));
                }
                (WriteStatus::Rejected, true) => {
                    return Err(format!("message {message} was rejected, but is in the log"));
                }
                _ => {}
            }
        }
        for subscription in &self.subscriptions {
            let Some(first_received) = subscription.received.first() else { continue };
            let start = positions
                .get(first_received)
                .ok_or(format!("message {first_received} was received but never published"))?;
            subscription.check(published, *start)?;
        }
        Ok(())
    }
}

impl Subscription {
    /// Compares the received messages with the log. The first received message is
    /// `published[start]`.
    fn check(&self, published: &[u64], start: usize) -> Result<(), String> {
        let (skipped, expected_run) = published.split_at(start);
        if let Some(missed) = skipped.iter().find(|message| **message >= self.first_required) {
            return Err(format!(
                "a subscriber missed message {missed}, which was sent after its subscription \
                 was confirmed"
            ));
        }
        for (position, message) in self.received.iter().enumerate() {
            let expected = expected_run.get(position);
            if expected != Some(message) {
                return Err(format!("a subscriber got message {message} in place of {expected:?}"));
            }
        }
        Ok(())
    }
}
