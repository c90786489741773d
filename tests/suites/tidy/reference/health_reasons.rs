//! Generates the list in health-reasons.md. A reason is any snake case string, or constant with
//! such a string, in a function that mentions one of [`HEALTH_TYPES`].

use std::collections::BTreeMap;

use super::page::{check_tables, name_rows};
use super::tokens::{
    functions_mentioning, is_any, name_literal, starts_with, tokenize_sources, walk,
};

const HEALTH_TYPES: &[&str] = &["HealthProblem", "HealthReason", "HealthIssue"];

#[test]
fn health_reasons_page_is_up_to_date() {
    let mut constants = BTreeMap::new();
    let mut code = Vec::new();
    for (path, tokens) in
        tokenize_sources(&["src/server/", "src/ops/metrics/", "tools/raft-ctl/src/"])
    {
        for item in tokens.split(|token| is_any(token, &[";"])) {
            // const NAME: &str = "value"
            if let [.., keyword, name, _, _, _, _, value] = item
                && is_any(keyword, &["const"])
            {
                constants.extend(name_literal(value).map(|value| (name.to_string(), value)));
            }
        }
        // In these files, helper functions return reasons as plain strings.
        let is_health_file = path.starts_with("src/server/") && path.ends_with("/health.rs");
        code.extend(if is_health_file {
            tokens
        } else {
            functions_mentioning(&tokens, HEALTH_TYPES)
        });
    }
    let mut reasons = Vec::new();
    walk(&code, &mut |rest| {
        // The pattern of a match arm reads a reason, but doesn't report it.
        if !starts_with(&rest[1..], &[&["="], &[">"]]) {
            reasons.extend(name_literal(&rest[0]));
            reasons.extend(constants.get(&rest[0].to_string()).cloned());
        }
    });
    check_tables("health-reasons.md", vec![("# Health reasons", name_rows(reasons))]);
}
