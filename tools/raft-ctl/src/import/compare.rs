//! The last pass over a source: reads each of its keys from the cluster, and compares type, value and
//! time to live.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use raft_node::client::{Client, InspectedKey, KeyLife};
use raft_node::etcd::session_name;
use raft_node::kv::{MAX_TIME_TO_LIVE, MapKind, Scan};
use raft_node::model::{Index, LogTime};
use raft_node::redis::elements::Element;
use raft_node::redis::typed_scan::{Detail, Resume, TypedPage, TypedScan};

use super::check::{Checked, SHOWN};
use super::lookup;
use super::source::{Life, Record, Source, Value, now_ms};
use crate::codes::Code;
use crate::context::Context;
use crate::error::CliError;
use crate::{explain, output};

/// How much a key's end may differ: the cluster counts the time to live from when it gets the write.
const TOLERANCE_MS: u64 = 60_000;

/// A key that is about to expire may be missing already.
const LAST_MOMENT: Duration = Duration::from_secs(1);

/// A lookup ends with the key that gives it this many bytes of values.
const LOOKUP_BYTES: u64 = 1 << 20;

/// The most differences that are remembered by their keys.
const MAX_DIFFERENCES: usize = 100_000;

/// How often a collection is read if nodes fail in its middle.
const ATTEMPTS: usize = 3;

#[derive(Default)]
pub(super) struct Compared {
    /// How many of the source's keys the cluster has.
    pub(super) found: u64,
    /// For each key, its place in the source and how it differs.
    differences: BTreeMap<Vec<u8>, (u64, &'static str)>,
    more_differences: u64,
}

impl Compared {
    /// An error if there is a difference.
    pub(super) fn verdict(&self, source: &str) -> Result<(), CliError> {
        let count = self.differences.len() as u64 + self.more_differences;
        let line =
            |(key, (_, how)): (&Vec<u8>, _)| format!("{}: {how}", output::quoted_within(key, 60));
        let shown = self.differences.iter().take(SHOWN as usize).map(|(key, it)| line((key, *it)));
        let keys = output::counted(count, "key differs", "keys differ");
        let error =
            CliError::new(Code::Differs, format!("{keys} between {source} and the cluster"))
                .details(shown)
                .hint("if clients have changed neither of them, run the import again");
        if count == 0 { Ok(()) } else { Err(error) }
    }
}

/// What the cluster should have.
struct Expected {
    place: u64,
    key: Vec<u8>,
    life: Life,
    content: Content,
}

/// A value in a few bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Content {
    Absent,
    String(u64),
    /// The sum of the elements' hashes, which doesn't depend on their order.
    Collection(MapKind, u64),
}

impl Content {
    /// The content of a collection with more elements. `self` has the first `offset` ones.
    fn with(self, kind: MapKind, offset: u64, elements: &[Element]) -> Content {
        let before = match self {
            Content::Collection(_, sum) if offset > 0 => sum,
            _ if elements.is_empty() && kind != MapKind::Stream => return Content::Absent,
            _ => 0,
        };
        let hashes = elements.iter().zip(offset..).map(|(words, at)| match (kind, &words[..]) {
            (MapKind::List, _) => hash((at, words)),
            (MapKind::SortedSet, [member, score]) => {
                let score = str::from_utf8(score).ok().and_then(|it| it.parse::<f64>().ok());
                // The sum makes 0 of -0.
                hash((member, score.map(|it| (it + 0.0).to_bits())))
            }
            // Redis tells its replicas only some changes of consumers, times and counters.
            (MapKind::Stream, [what, ..]) if what == "consumer" => 0,
            (MapKind::Stream, [what, ..]) if what == "end" => hash(words.get(..2)),
            (MapKind::Stream, [what, ..]) if what == "group" => hash(words.get(..3)),
            (MapKind::Stream, [what, ..]) if what == "pending" => hash(words.get(..4)),
            _ => hash(words),
        });
        Content::Collection(kind, hashes.fold(before, u64::wrapping_add))
    }
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

pub(super) struct Comparison<'a> {
    pub(super) context: &'a Context,
    pub(super) clients: u16,
    /// The entry after which clients have used the cluster. What they have written isn't compared.
    pub(super) handed_over: Option<Index>,
}

impl Comparison<'_> {
    pub(super) fn run(
        &self,
        source: &mut dyn Source,
        checked: &Checked,
    ) -> Result<Compared, CliError> {
        let (sender, lookups) = sync_channel(self.clients.into());
        let (lookups, result) = (Mutex::new(lookups), Mutex::new(Ok(Compared::default())));
        thread::scope(|scope| {
            for _ in 0..self.clients {
                scope.spawn(|| self.work(&lookups, &result));
            }
            expect(
                source,
                checked,
                move |lookup| {
                    sender.send(lookup).expect("the receiver outlives the sender");
                },
                || locked(&result).as_ref().map(drop).map_err(CliError::clone),
            )
        })?;
        let mut compared = result.into_inner().unwrap_or_else(PoisonError::into_inner)?;
        if !compared.differences.is_empty() {
            // A file may have a key twice. Only the later one counts.
            let mut place = 0;
            checked.pass(source, "comparing", |record| {
                place += 1;
                if compared.differences.get(&record.key).is_some_and(|it| it.0 < place) {
                    compared.differences.remove(&record.key);
                }
                Ok(())
            })?;
        }
        Ok(compared)
    }

    /// After a failure it only empties the channel.
    fn work(
        &self,
        lookups: &Mutex<Receiver<Vec<Expected>>>,
        result: &Mutex<Result<Compared, CliError>>,
    ) {
        let mut client = Client::with(self.context.options().with(&self.context.access));
        for lookup in std::iter::from_fn(|| locked(lookups).recv().ok()) {
            if locked(result).is_ok()
                && let Err(error) = self.look_up(&mut client, lookup, result)
            {
                *locked(result) = Err(error);
            }
        }
    }

    fn look_up(
        &self,
        client: &mut Client,
        lookup: Vec<Expected>,
        result: &Mutex<Result<Compared, CliError>>,
    ) -> Result<(), CliError> {
        let seen = lookup::keys(client, lookup.iter().map(|it| &it.key[..]), false);
        let (seen, _) = seen.map_err(|failure| explain::failed(&failure, self.context))?;
        // Collections take time, so the ends are put on the wall clock first.
        let ends: Vec<_> =
            seen.answer.iter().map(|it| end_ms(it.as_ref(), seen.log_time)).collect();
        for ((expected, found), end_ms) in lookup.into_iter().zip(seen.answer).zip(ends) {
            let difference = self.difference(client, &expected, found.as_ref(), end_ms)?;
            let mut result = locked(result);
            let Ok(compared) = &mut *result else { break };
            compared.found += u64::from(found.is_some());
            let Some(how) = difference else { continue };
            if compared.differences.len() < MAX_DIFFERENCES {
                let latest = compared.differences.entry(expected.key).or_default();
                *latest = (expected.place, how).max(*latest);
            } else {
                compared.more_differences += 1;
            }
        }
        Ok(())
    }

    fn difference(
        &self,
        client: &mut Client,
        expected: &Expected,
        found: Option<&InspectedKey>,
        end_ms: Option<i64>,
    ) -> Result<Option<&'static str>, CliError> {
        let content = match (found, expected.content) {
            (None, _) => Content::Absent,
            (Some(it), _) if self.handed_over.is_some_and(|last| it.mod_index > last) => {
                return Ok(None);
            }
            (Some(_), Content::Collection(..)) => self.collection(client, &expected.key)?,
            (Some(it), _) => Content::String(hash(it.value.as_deref().unwrap_or_default())),
        };
        let has_same_life = match (expected.life, found.map(|it| &it.life)) {
            (_, None) | (Life::Permanent, Some(KeyLife::Permanent)) => true,
            (Life::Lease(id), Some(KeyLife::WithSession(name))) => *name == session_name(id),
            (life, _) => life.left().zip(end_ms).is_some_and(|(left, end_ms)| {
                let distance_ms = (now_ms() + left.as_millis() as i64).abs_diff(end_ms);
                distance_ms <= TOLERANCE_MS || left == MAX_TIME_TO_LIVE
            }),
        };
        let is_expiring = expected.life.left().is_some_and(|left| left <= LAST_MOMENT);
        let lease_runs = self.handed_over.is_some() && matches!(expected.life, Life::Lease(_));
        Ok(match content {
            _ if is_expiring => None,
            same if same == expected.content => {
                (!has_same_life).then_some("its time to live differs")
            }
            Content::Absent => (!lease_runs).then_some("the cluster lacks it"),
            _ => Some("its value differs"),
        })
    }

    fn collection(&self, client: &mut Client, key: &[u8]) -> Result<Content, CliError> {
        let scan = Scan { prefix: key, limit: 1, ..Scan::ALL };
        let query = TypedScan { scan, detail: Detail::All, resume: Resume::default() }.encode();
        for _ in 0..ATTEMPTS {
            let pages = client.encoded_pages(query.clone(), TypedPage::decode);
            let mut pages = pages.map_err(|failure| explain::failed(&failure, self.context))?;
            let content = pages.try_fold(Content::Absent, |content, page| {
                let records = page.ok()?.answer.records;
                Some(records.iter().filter(|it| it.key == key).fold(content, |content, it| {
                    match it.collection() {
                        Some(part) => content.with(part.kind, part.offset, &part.elements),
                        None => Content::String(0),
                    }
                }))
            });
            if let Some(content) = content {
                return Ok(content);
            }
        }
        let text = format!("{} can't be read to its end", output::quoted_within(key, 60));
        Err(CliError::new(Code::TimedOut, text).hint("--compare repeats the comparison"))
    }
}

fn end_ms(key: Option<&InspectedKey>, now: LogTime) -> Option<i64> {
    if let KeyLife::Until(end) = key?.life { Some(lookup::wall_ms(end, now)) } else { None }
}

/// Reads the source, and passes on its keys in lookups, as long as `goes_on` has no error.
fn expect(
    source: &mut dyn Source,
    checked: &Checked,
    send: impl Fn(Vec<Expected>),
    goes_on: impl Fn() -> Result<(), CliError>,
) -> Result<(), CliError> {
    let (mut lookup, mut bytes) = (Vec::new(), 0);
    let (mut content, mut place) = (Content::Absent, 0);
    checked.pass(source, "comparing", |record| {
        (place, bytes) = (place + 1, bytes + record.bytes());
        content = match &record.value {
            Value::Absent => Content::Absent,
            Value::String(value) => Content::String(hash(&value[..])),
            Value::Part(part) => content.with(part.kind, part.offset, &part.elements),
        };
        if record.is_last() {
            let Record { key, life, .. } = record;
            lookup.push(Expected { place, key, life, content });
        }
        if lookup.len() == lookup::MAX_KEYS || bytes >= LOOKUP_BYTES && !lookup.is_empty() {
            bytes = 0;
            send(std::mem::take(&mut lookup));
            goes_on()?;
        }
        Ok(())
    })?;
    send(lookup);
    Ok(())
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn content(kind: MapKind, parts: &[&[&'static str]]) -> Content {
        let (mut content, mut offset) = (Content::Absent, 0);
        for part in parts {
            let words = |it: &&'static str| it.split(' ').map(Into::into).collect();
            content = content.with(kind, offset, &part.iter().map(words).collect::<Vec<_>>());
            offset += part.len() as u64;
        }
        content
    }

    #[test]
    fn only_a_list_depends_on_its_order_and_nothing_on_its_parts() {
        let of = |kind| {
            [
                content(kind, &[&["a"], &["b"]]),
                content(kind, &[&["a", "b"]]),
                content(kind, &[&["b", "a"]]),
            ]
        };
        let ([set, whole_set, turned_set], [list, whole_list, turned_list]) =
            (of(MapKind::Set), of(MapKind::List));
        assert_eq!((set, set, list), (whole_set, turned_set, whole_list));
        assert_ne!(list, turned_list);
        assert_ne!(set, content(MapKind::Set, &[&["a", "c"]]));
        let scored = |element| content(MapKind::SortedSet, &[&[element]]);
        assert_eq!(scored("a 1e2"), scored("a 100"));
        assert_ne!(scored("a 1"), scored("a 100"));
    }
}
