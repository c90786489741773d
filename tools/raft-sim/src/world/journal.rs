//! Collects the log lines of the nodes for timelines and for the markers of rare states, and what
//! was heard on their connections.

use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write;

use log::kv::{Key, Value, VisitSource};
use log::{LevelFilter, Log, Metadata, Record};

use super::tap::Heard;

thread_local! {
    static PAGE: RefCell<Page> = RefCell::default();
}

/// Everything that was written in this world and not taken yet.
#[derive(Debug, Default)]
struct Page {
    keeps_lines: bool,
    lines: Vec<String>,
    timeline: Vec<String>,
    heard: Vec<Heard>,
    markers: BTreeMap<Mark, u64>,
}

/// An event of a node, and the reason that it gives.
pub(crate) type Mark = (&'static str, &'static str);

struct Writer;

/// Begins a new page. With `keeps_lines` the text of every line is kept.
pub(crate) fn begin(keeps_lines: bool) {
    // If the log writer was already set, it is the same one.
    let _ = log::set_logger(&Writer);
    log::set_max_level(LevelFilter::Debug);
    PAGE.set(Page { keeps_lines, ..Page::default() });
}

/// The log lines since the last call.
pub(crate) fn take_lines() -> Vec<String> {
    PAGE.with_borrow_mut(|page| std::mem::take(&mut page.lines))
}

pub(crate) fn add_to_timeline(line: String) {
    PAGE.with_borrow_mut(|page| page.timeline.push(line));
}

pub(crate) fn take_timeline() -> Vec<String> {
    let take = |page: &RefCell<Page>| match page.try_borrow_mut() {
        Ok(mut page) => std::mem::take(&mut page.timeline),
        // A node was writing when it ended.
        Err(_) => Vec::new(),
    };
    PAGE.with(take)
}

/// Something was heard on a connection.
pub(crate) fn heard(heard: Heard) {
    PAGE.with_borrow_mut(|page| page.heard.push(heard));
}

/// What was heard since the last call.
pub(crate) fn take_heard() -> Vec<Heard> {
    PAGE.with_borrow_mut(|page| std::mem::take(&mut page.heard))
}

/// How often each marker was reached since the last call.
pub(crate) fn take_markers() -> BTreeMap<Mark, u64> {
    PAGE.with_borrow_mut(|page| std::mem::take(&mut page.markers))
}

/// Notes that a marker was reached.
pub(crate) fn mark(event: &'static str, reason: &'static str) {
    PAGE.with_borrow_mut(|page| *page.markers.entry((event, reason)).or_default() += 1);
}

/// The same for a marker of [`super::cases`].
pub(crate) fn mark_case(name: &'static str) {
    mark("case", name);
}

impl Log for Writer {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        let text = || Cow::Owned(record.args().to_string());
        let event = &*record.args().as_str().map_or_else(text, Cow::Borrowed);
        PAGE.with_borrow_mut(|page| {
            let mut pairs = Pairs { reason: None, text: page.keeps_lines.then(String::new) };
            let visited = record.key_values().visit(&mut pairs);
            debug_assert!(visited.is_ok(), "pairs take every value");
            if let Some(mark) = super::markers::known(event, pairs.reason.as_deref()) {
                *page.markers.entry(mark).or_default() += 1;
            }
            match (event, pairs.reason.as_deref()) {
                ("connected", _) => page.heard.push(Heard::Admitted),
                ("founding", _) => page.heard.push(Heard::Bootstraps),
                ("transfer", Some(reason)) if reason.contains("higher priority") => {
                    page.heard.extend([Heard::Prefers, Heard::TransfersLeadership]);
                }
                ("transfer", _) => page.heard.push(Heard::TransfersLeadership),
                ("auto_join_begun", _) => page.heard.push(Heard::AddsApplicant),
                ("regressed" | "suspended", _) => page.heard.push(Heard::DoubtsItself),
                ("vote_restored", _) => page.heard.push(Heard::Recovers),
                ("configuration", _) => page.heard.push(Heard::Changes),
                ("snapshot_receiving", Some("begins")) => page.heard.push(Heard::Receives),
                _ => {}
            }
            if let Some(text) = pairs.text {
                page.lines.push(format!("{event}{text}"));
            }
        });
    }

    fn flush(&self) {}
}

/// Reads the key-value pairs of one line.
struct Pairs {
    reason: Option<String>,
    text: Option<String>,
}

impl<'kvs> VisitSource<'kvs> for Pairs {
    fn visit_pair(&mut self, key: Key<'kvs>, value: Value<'kvs>) -> Result<(), log::kv::Error> {
        match key.as_str() {
            "reason" | "what" | "detail" => {
                self.reason = value.to_borrowed_str().map(str::to_owned)
            }
            "applied_before" if value.to_u64() == Some(0) => {
                self.reason = Some("nothing was applied".to_owned());
            }
            _ => {}
        }
        if let Some(text) = &mut self.text {
            write!(text, " {key}={value}")?;
        }
        Ok(())
    }
}
