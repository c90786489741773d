//! The counters of a node and of its busiest clients, which `top` and `bench` read.

use std::collections::BTreeMap;
use std::str::FromStr;

/// The `name=value` pairs of one section of a report.
pub type ReportSection = BTreeMap<String, String>;

pub struct LoadReport {
    pub node: ReportSection,
    pub clients: Vec<ReportSection>,
}

impl LoadReport {
    /// Parses the response to [`raft_wire::AdminRequest::Clients`]: lines of the form `name=value`,
    /// with an empty line before each client. Later versions may add names.
    pub fn parse(response: &[u8]) -> LoadReport {
        let text = String::from_utf8_lossy(response);
        let mut sections = text.split("\n\n").map(|section| -> ReportSection {
            let fields = section.lines().filter_map(|line| line.split_once('='));
            fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
        });
        LoadReport { node: sections.next().unwrap_or_default(), clients: sections.collect() }
    }
}

pub fn parse_field<T: FromStr>(fields: &ReportSection, name: &str) -> Option<T> {
    fields.get(name)?.parse().ok()
}

/// How much a counter has grown between two reports. `None` if either lacks it, or if it was reset,
/// for example by a restart of the node.
pub fn counter_increase(before: &ReportSection, after: &ReportSection, name: &str) -> Option<f64> {
    let increase = parse_field::<f64>(after, name)? - parse_field::<f64>(before, name)?;
    (increase.is_finite() && increase >= 0.0).then_some(increase)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_parsing_tolerates_unknown_and_malformed_fields() {
        let report =
            LoadReport::parse(b"reads=5\nnew=x\n\naddress=1\nuser=ann\n\naddress=2\nodd\n");
        assert_eq!(parse_field(&report.node, "reads"), Some(5));
        assert_eq!(parse_field::<u64>(&report.node, "new"), None);
        let addresses: Vec<_> = report.clients.iter().map(|client| &client["address"]).collect();
        assert_eq!(addresses, ["1", "2"]);
        assert!(LoadReport::parse(b"\xff").node.is_empty());
    }
}
