//! What kept the other nodes from electing a leader, once the old one was lost.

use super::change::Change;
use super::silence::DELAY_MILLIS;
use super::trouble::Span;
use super::words::{lasted, nodes, sentence};

impl Change<'_> {
    /// What was wrong with the other voters, and between them, since the leader was lost. With
    /// `are_named`, the cause has said what became of them.
    pub(super) fn obstacles(&self, lost_at: i64, are_named: bool) -> Vec<String> {
        let last = self.timeline.all().map(|it| it.at).max().unwrap_or(lost_at);
        let span = Span { from: lost_at, to: self.until().min(last) };
        if self.old.is_none() || self.new.is_some() && span.length() < DELAY_MILLIS {
            return Vec::new();
        }
        let mut electors = self.timeline.voters(self.until());
        electors.retain(|node| self.old.is_none_or(|old| old.leader != *node));
        // A node that has voted and is down now may have recorded nothing after the election.
        let early = Span { to: span.from + span.length() / 2, ..span };
        let troubles = electors.iter().filter_map(|node| {
            let trouble = self.timeline.halt(*node, early);
            let trouble = trouble.or_else(|| self.timeline.disk_trouble(*node, early))?;
            Some(format!("Meanwhile {}.", trouble.of(&nodes(&[*node]))))
        });
        let troubles: Vec<String> = troubles.collect();
        let cuts = self.timeline.cuts_in(&electors, Span { to: self.until(), ..span });
        let unheard = (troubles.is_empty() && cuts.is_empty()).then(|| self.unheard(&electors));
        let troubles = troubles.into_iter().filter(|_| !are_named);
        troubles.chain(cuts).chain(unheard.flatten()).collect()
    }

    /// Says so if a majority asked for votes for long, and nothing came of it: not even a refusal.
    fn unheard(&self, electors: &[u16]) -> Option<String> {
        let asks = |node: &u16| {
            let mut events = self.since_following(*node).iter();
            let asked = events.find(|it| it.is("role") && it.role() == "pre_candidate")?;
            (self.new.is_some() || self.timeline.runs(*node)).then_some((*node, asked.at))
        };
        let (askers, times): (Vec<u16>, Vec<i64>) = electors.iter().filter_map(asks).unzip();
        let span = Span { from: times.into_iter().max()?, to: self.until() };
        let is_answered = self.timeline.all().any(|it| {
            let is_answer = it.is("vote_refused") || it.is("voted");
            is_answer && (span.from..span.to - DELAY_MILLIS).contains(&it.at)
        });
        let is_long = span.length() > self.silence()?.span.length() * 2;
        if is_answered || !is_long || askers.len() * 2 <= self.timeline.voters(span.to).len() {
            return None;
        }
        let who = nodes(&askers);
        Some(sentence(&match self.new {
            Some(_) => format!(
                "{who} asked for votes for {}, but no event shows that they heard each other",
                lasted(span.length())
            ),
            None => format!(
                "{who} ask for votes, but no event shows that they hear each other: check the \
                 network between them"
            ),
        }))
    }

    /// What becomes of writes while there is no leader.
    pub(super) fn outlook(&self) -> &'static str {
        let voters = self.timeline.voters(self.until());
        match voters.iter().filter(|node| self.timeline.runs(**node)).count() * 2 > voters.len() {
            true => {
                "A majority of the voters is up, but writes fail until it has elected a leader."
            }
            false => "Writes fail until a majority of the voters is up.",
        }
    }
}
