//! Generates the names and descriptions of metrics.md from the metrics' definitions.

use super::page::{Rows, check_tables, name_rows};
use super::tokens::{
    Tokens, find_groups, functions_mentioning, name_literal, string_literal, tokenize_sources,
};

/// Parses `"name", "help", ...`. The help is empty unless it is a literal.
fn parse_definition(prefix: &str, definition: &Tokens) -> Option<(String, Vec<String>)> {
    let [name, _, help, ..] = &definition[..] else { return None };
    Some((
        format!("{prefix}{}", name_literal(name)?),
        vec![string_literal(help).unwrap_or_default()],
    ))
}

#[test]
fn metrics_page_is_up_to_date() {
    let mut definitions = Vec::new();
    for (_, tokens) in tokenize_sources(&["src/ops/", "src/server/", "tools/raft-ctl/src/"]) {
        definitions.extend(find_groups(&tokens, &[&["Metric"], &[":"], &[":"], &["new"], &["("]]));
        definitions.extend(find_groups(&tokens, &[&["status_metric"], &["("]]));
    }
    let (etcd_rows, node_rows): (Rows, Rows) = definitions
        .iter()
        .filter_map(|definition| parse_definition("", definition))
        .partition(|(name, _)| name.starts_with("etcd_"));
    let mut gate_rows = Rows::new();
    for (_, tokens) in tokenize_sources(&["tools/raft-gate/src/"]) {
        let functions = functions_mentioning(&tokens, &["Metric", "format_prometheus"]);
        let tuples = find_groups(&functions, &[&["("]]);
        gate_rows.extend(tuples.iter().filter_map(|tuple| parse_definition("raft_gate_", tuple)));
    }
    check_tables(
        "metrics.md",
        vec![
            ("## Node metrics", node_rows),
            ("## Metrics under etcd's names", name_rows(etcd_rows.into_keys())),
            ("## Gate metrics", gate_rows),
        ],
    );
}
