//! Reads and regenerates the tables of a reference page.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{env, fs};

use crate::{assert_no_violations, repo_root};

/// The generated cells of each row, by the name in its first cell. Further cells are written by hand.
pub(super) type Rows = BTreeMap<String, Vec<String>>;

pub(super) fn page_path(page: &str) -> PathBuf {
    repo_root().join("docs/guide/reference").join(page)
}

/// Returns the cells of a table row, or none for any other line.
pub(super) fn cells(line: &str) -> Vec<&str> {
    let row = line.strip_prefix('|').and_then(|line| line.strip_suffix('|'));
    row.map_or_else(Vec::new, |row| row.split('|').map(str::trim).collect())
}

pub(super) fn name_rows(names: impl IntoIterator<Item = String>) -> Rows {
    names.into_iter().map(|name| (name, Vec::new())).collect()
}

/// Asserts that the tables below each heading, up to the next heading of that or a higher level,
/// have exactly the given rows, and that no cell is empty.
pub(super) fn check_tables(page: &str, sections: Vec<(&str, Rows)>) {
    let mut text = fs::read_to_string(page_path(page)).expect(page);
    let mut violations = Vec::new();
    for (heading, rows) in sections {
        let (level, _) = heading.split_once(' ').expect("a heading starts with its level");
        let start = text.find(&format!("{heading}\n")).expect(heading);
        let find_heading = |depth| text[start..].find(&format!("\n{} ", &level[..depth]));
        let length = (1..=level.len()).filter_map(find_heading).min();
        let range = start..length.map_or(text.len(), |length| start + length);
        let section = regenerate(&text[range.clone()], rows, &mut violations);
        text.replace_range(range, &section);
    }
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(page_path(page), &text).expect(page);
        violations.clear();
    } else if !violations.is_empty() {
        violations.push(format!("{page} is out of date; run with UPDATE_GOLDEN=1"));
    }
    let incomplete_rows = text.lines().filter(|line| cells(line).contains(&""));
    violations.extend(incomplete_rows.map(|row| format!("{page}: fill in the row {row}")));
    assert_no_violations(&violations);
}

/// Returns `section` with current rows, and describes each change in `changes`. Existing rows keep
/// their order and hand-written cells. New rows go to the end of the last table.
fn regenerate(section: &str, mut rows: Rows, changes: &mut Vec<String>) -> String {
    let mut lines = Vec::new();
    let (mut table_end, mut column_count) = (0, 0);
    for line in section.split('\n') {
        let old_cells = cells(line);
        if line.starts_with("| `") {
            let name = old_cells[0].trim_matches('`');
            let Some(generated) = rows.remove(name) else {
                changes.push(format!("{name} isn't in the code, or is listed twice"));
                continue;
            };
            let row = format_row(name, &generated, &old_cells, column_count);
            if row != line {
                changes.push(format!("{name} has changed: {row}"));
            }
            lines.push(row);
        } else {
            if line.starts_with("|-") {
                column_count = old_cells.len();
            }
            lines.push(line.to_owned());
        }
        if !old_cells.is_empty() {
            table_end = lines.len();
        }
    }
    for (name, generated) in rows.iter().rev() {
        changes.push(format!("{name} isn't documented"));
        lines.insert(table_end, format_row(name, generated, &[], column_count));
    }
    lines.join("\n")
}

fn format_row(name: &str, generated: &[String], old_cells: &[&str], column_count: usize) -> String {
    let mut row: Vec<&str> = generated.iter().map(String::as_str).collect();
    row.extend(old_cells.iter().skip(1 + generated.len()));
    row.resize(column_count - 1, "");
    format!("| `{name}` | {} |", row.join(" | "))
}

#[test]
fn regeneration_adds_updates_and_removes_rows() {
    let header = "| Name | Fields | Meaning |\n|---|---|---|\n";
    let section = format!("{header}| `kept` | a | Text. |\n| `gone` | a | Text. |\n\nEnd.");
    let rows = ["kept", "added"].map(|name| (name.to_owned(), vec!["b".to_owned()]));
    let mut changes = Vec::new();
    assert_eq!(
        regenerate(&section, rows.into(), &mut changes),
        format!("{header}| `kept` | b | Text. |\n| `added` | b |  |\n\nEnd.")
    );
    assert_eq!(changes.len(), 3, "{changes:?}");
}
