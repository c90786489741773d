//! Generates the names and descriptions of metrics.md from the table in `raft_ops::metrics`.

use std::collections::BTreeMap;

use raft_ops::metrics::Metric;

use super::page::{Rows, check_tables};

#[test]
fn metrics_page_is_up_to_date() {
    let mut sections: BTreeMap<&str, Rows> = BTreeMap::new();
    for Metric { heading, name, help, .. } in Metric::ALL {
        // For etcd's names, the page gives the equivalent metric instead.
        let cells = if name.starts_with("etcd_") { Vec::new() } else { vec![(*help).to_owned()] };
        let duplicate = sections.entry(heading).or_default().insert((*name).to_owned(), cells);
        assert_eq!(duplicate, None, "{name} is defined twice");
    }
    check_tables("metrics.md", sections.into_iter().collect());
}
