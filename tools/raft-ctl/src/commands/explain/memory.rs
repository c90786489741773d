//! Times in which the leader refused data, because a member had no memory for more.

use super::cause::Cause;
use super::pause::Pause;
use super::timeline::Timeline;
use super::trouble::{LASTS, Span, ends};
use super::words::{lasted, moment, nodes};
use crate::output::Seconds;

/// All such times that haven't ended before `begin`. Another leader refuses data as well, so they don't end
/// with an election.
pub(super) fn refusals(timeline: &Timeline<'_>, begin: i64) -> Vec<Pause> {
    let mut found = Vec::new();
    for node in timeline.nodes() {
        let record = timeline.record(node);
        for (place, full) in record.iter().enumerate().filter(|(_, it)| it.is("memory_full")) {
            let to = ends(&record[place + 1..], "memory_has_room");
            found.push((Span { from: full.at, to }, full.term(), vec![node]));
        }
    }
    found.sort_by_key(|(span, ..)| span.from);
    // All nodes have the same data, so most of them come to their limits together.
    found.dedup_by(|(later, _, nodes), (span, _, all)| {
        let is_same = later.from <= span.to;
        if is_same {
            span.to = span.to.max(later.to);
            all.append(nodes);
        }
        is_same
    });
    found.retain(|(span, ..)| span.to > begin);
    let refusal = |(span, term, mut who): (Span, u64, Vec<u16>)| {
        who.sort_unstable();
        who.dedup();
        let leads = |node: &u16| {
            let mut record = timeline.record(*node).iter();
            record.any(|it| it.role() == "leader" && it.term() == term)
        };
        refusal(span, (term, timeline.nodes().find(leads)), &who)
    };
    found.into_iter().map(refusal).collect()
}

/// Says that these nodes had no memory in this span, which began in this term with this leader.
fn refusal(span: Span, (term, leader): (u64, Option<u16>), who: &[u16]) -> Pause {
    let stopped = (span.to != LASTS).then(|| span.length());
    let (have, at) = (if who.len() == 1 { "has" } else { "have" }, moment(span.from));
    let (message, refused, others) = match stopped {
        // The nodes say that there is room only when there is plenty.
        Some(stopped) => (
            format!("{} had no memory for more data", nodes(who)),
            format!("Writes that add data were refused for up to {} from {at} on", lasted(stopped)),
            "Reads and deletions went on.",
        ),
        None => (
            format!("{} {have} little or no memory for more data", nodes(who)),
            format!("Writes that add data may have been refused since {at}"),
            "Reads and deletions go on.",
        ),
    };
    let sentences = vec![format!("{refused}: {message}."), others.to_owned()];
    let node = if let [only] = who { Some(*only) } else { None };
    Pause {
        time: at,
        term: Some(term),
        leader,
        cause: Cause { code: "full_memory", node, message, since: Some(span.from) },
        writes_stopped_seconds: stopped.map(Seconds::of_millis),
        sentences,
        span,
    }
}
