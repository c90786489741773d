//! A key that expires: the client puts it, asks when it will expire, and reads it at about that time.
//! No answer may show the key once its time has come.

use std::mem;
use std::time::Duration;

use raft_client::Ask;
use raft_model::{Index, LogTime};
use raft_state::kv::{Answer, Command, KeyEnd, Lifetime, Operation, Query, Scan};
use raft_wire::{Consistency, ReplyBody};

use super::Client;
use crate::world::random::Random;
use crate::world::scenario::Scenario;

/// The client's key that expires.
#[derive(Debug)]
pub(super) struct Expiring {
    key: Vec<u8>,
    known: Known,
    /// How many of a thousand calls put the key.
    rate_permille: u64,
    random: Random,
}

/// What the client knows of its key.
#[derive(Clone, Copy, Debug, Default)]
enum Known {
    /// The key may not exist.
    #[default]
    Nothing,
    /// This entry has put it.
    Put(Index),
    /// This entry has put it, and it expires at this log time.
    Expires(Index, LogTime),
}

impl Expiring {
    pub(super) fn new(scenario: &Scenario, index: usize) -> Expiring {
        let mut random = Random::stream(scenario.seed, &format!("expiring key of {index}"));
        Expiring {
            key: format!("x{index}").into_bytes(),
            known: Known::Nothing,
            rate_permille: if random.permille(500) { random.between(20, 200) } else { 0 },
            random,
        }
    }

    /// Whether the client's next call is about this key.
    pub(super) const fn is_next(&mut self) -> bool {
        !matches!(self.known, Known::Nothing) || self.random.permille(self.rate_permille)
    }
}

impl Client {
    pub(super) fn draw_expiring(&mut self) -> Ask {
        let Expiring { key, known, random, .. } = &mut self.expiring;
        let query = match known {
            Known::Nothing => {
                let time = Duration::from_nanos(random.spread(10_000_000, 2_000_000_000));
                let lifetime = Lifetime::TimeToLive(time);
                let operation = Operation::PutFor { key, value: b"", lifetime };
                let command = Command::Change { session: None, operation };
                return Ask::command(&command).expect("it is short");
            }
            Known::Put(_) => Query::Lifetime { key },
            Known::Expires(..) if random.permille(300) => {
                Query::Scan(Scan { prefix: key, ..Scan::ALL })
            }
            Known::Expires(..) => Query::Get { keys: vec![key] },
        };
        let by_lease = random.permille(300);
        let consistency = if by_lease { Consistency::Lease } else { Consistency::Linearizable };
        Ask::query(&query, consistency).expect("the key is short")
    }

    /// Takes the answer to a call about the key. While the key exists, the next call comes when it is
    /// about to expire.
    pub(super) fn handle_expiry_answer(&mut self, now: u64, body: &ReplyBody) {
        let known = mem::take(&mut self.expiring.known);
        if let (Known::Nothing, ReplyBody::Done { at, .. }) = (known, body) {
            self.expiring.known = Known::Put(at.index);
        }
        let ReplyBody::Answer { log_time, answer, .. } = body else { return };
        let Some((index, end)) = shown(known, answer) else { return };
        if end <= *log_time {
            let key = self.expiring.key.escape_ascii();
            self.finding = Some(format!(
                "a read at log time {log_time:?} shows the key \"{key}\", which expires at {end:?}"
            ));
        }
        self.expiring.known = Known::Expires(index, end);
        self.alarm.set(now + end.0.saturating_sub(log_time.0));
    }
}

/// If the answer shows the key as it was put: by which entry, and when it expires.
fn shown(known: Known, answer: &[u8]) -> Option<(Index, LogTime)> {
    match (known, Answer::decode(answer).ok()?) {
        (Known::Put(index), Answer::KeyEnd(Some(KeyEnd::At(end)))) => Some((index, end)),
        (Known::Expires(index, end), Answer::Values(items)) => {
            let is_shown = items.iter().flatten().any(|item| item.mod_index == index);
            is_shown.then_some((index, end))
        }
        (Known::Expires(index, end), Answer::Page { items, .. }) => {
            let is_shown = items.iter().any(|item| item.mod_index == index);
            is_shown.then_some((index, end))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use raft_state::kv::Item;

    use super::*;
    use crate::world::Choices;

    #[test]
    fn an_answer_that_shows_the_key_once_its_time_has_come_is_found() {
        let mut client = Client::new(&Scenario::draw(1, &Choices::default()), 0);
        let mut is_found = |written, log_time| {
            client.expiring.known = Known::Expires(Index(5), LogTime(100));
            let item = Item { value: b"", version: 1, mod_index: Index(written) };
            let mut answer = BytesMut::new();
            Answer::Values(vec![Some(item)]).encode(&mut answer);
            let (read_index, log_time, answer) = (Index(9), LogTime(log_time), answer.freeze());
            let body = ReplyBody::Answer { read_index, log_time, heard_ago: None, answer };
            client.handle_expiry_answer(0, &body);
            client.finding.take().is_some()
        };
        assert!(!is_found(5, 99));
        assert!(is_found(5, 100));
        assert!(!is_found(6, 100), "a later entry has put it again");
    }
}
