//! Formats the results of mutation testing as text and as JSON. The output calls a killed mutant
//! "found".

use std::time::Duration;

use serde_json::{Value, json};

use super::{Mutant, MutantResult};

/// The maximum length of a line, in characters.
const MAX_LINE_WIDTH: usize = 80;

/// The width of the name column, in characters. Longer names overflow it.
const NAME_COLUMN_WIDTH: usize = 52;

/// A mutant and its result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MutantReport {
    /// The evaluated mutant.
    pub mutant: Mutant,
    /// Whether and how the mutant was killed.
    pub result: MutantResult,
    /// How long the evaluation took.
    pub elapsed: Duration,
}

impl MutantReport {
    /// Formats two lines: the name, the number of seeds and the elapsed time, then the violation.
    #[must_use]
    pub fn to_text(&self) -> String {
        let (seeds_tried, detail) = match &self.result {
            MutantResult::Killed { seed, seeds_tried, violation } => {
                (seeds_tried.to_string(), format!("seed {seed}, {violation}"))
            }
            MutantResult::KilledInScope { scope, violation } => {
                ("-".to_owned(), format!("scope {scope}, {violation}"))
            }
            MutantResult::Survived { seeds_tried } => {
                (format!("> {seeds_tried}"), "NOT FOUND".to_owned())
            }
            MutantResult::NotApplied(reason) => {
                ("-".to_owned(), format!("DOESN'T APPLY: {reason}"))
            }
            MutantResult::NotSwitchable(reason) => {
                ("-".to_owned(), format!("CAN'T BE BUILT: {reason}"))
            }
        };
        let (name, elapsed_secs) = (self.mutant.full_name(), self.elapsed.as_secs());
        format!(
            "{name:NAME_COLUMN_WIDTH$} {seeds_tried:>7} seeds {elapsed_secs:>5} s\n    {}",
            truncate_to_line(&detail, MAX_LINE_WIDTH - 4)
        )
    }

    /// Converts the report to a JSON object.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let (verdict, seed, seeds_tried, text) = match &self.result {
            MutantResult::Killed { seed, seeds_tried, violation } => {
                ("found", Some(*seed), Some(*seeds_tried), Some(violation))
            }
            MutantResult::KilledInScope { violation, .. } => ("found", None, None, Some(violation)),
            MutantResult::Survived { seeds_tried } => ("not_found", None, Some(*seeds_tried), None),
            MutantResult::NotApplied(text) => ("not_applied", None, None, Some(text)),
            MutantResult::NotSwitchable(text) => ("not_built", None, None, Some(text)),
        };
        let scope = match &self.result {
            MutantResult::KilledInScope { scope, .. } => Some(scope),
            _ => None,
        };
        json!({
            "row": self.mutant.catalogue_id,
            "name": self.mutant.name,
            "breaks": self.mutant.broken_behavior,
            "verdict": verdict,
            "scope": scope,
            "seed": seed,
            "seeds": seeds_tried,
            "text": text,
            "took_s": self.elapsed.as_secs(),
        })
    }
}

/// Joins `text` into one line of at most `width` characters.
fn truncate_to_line(text: &str, width: usize) -> String {
    let line = text.replace('\n', "; ");
    if line.chars().count() > width {
        line.chars().take(width - 3).chain("...".chars()).collect()
    } else {
        line
    }
}

/// Formats all reports as text, followed by the number of killed mutants.
#[must_use]
pub fn format_text(reports: &[MutantReport]) -> String {
    let text: String = reports.iter().map(|report| report.to_text() + "\n").collect();
    let killed_count = reports.iter().filter(|report| report.result.is_killed()).count();
    text + &format!("{killed_count} of {} found", reports.len())
}

/// Formats all reports as one JSON object.
#[must_use]
pub fn format_json(reports: &[MutantReport]) -> String {
    let mutants: Vec<Value> = reports.iter().map(MutantReport::to_json).collect();
    let killed_count = reports.iter().filter(|report| report.result.is_killed()).count();
    json!({ "mutants": mutants, "found": killed_count, "of": reports.len() }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_report(result: MutantResult) -> MutantReport {
        let mutant = Mutant {
            catalogue_id: "C1".to_owned(),
            name: "a-fault".to_owned(),
            broken_behavior: "it".to_owned(),
            user_impact: "all".to_owned(),
            scope: None,
            seed: None,
            path: "C1-a-fault.patch".into(),
        };
        MutantReport { mutant, result, elapsed: Duration::from_secs(61) }
    }

    #[test]
    fn text_report_fits_terminal_width() {
        let violation = "something that takes many words to say".repeat(9);
        let killed = sample_report(MutantResult::Killed { seed: 3, seeds_tried: 4, violation });
        let text =
            format_text(&[killed, sample_report(MutantResult::Survived { seeds_tried: 5000 })]);
        assert!(text.lines().all(|line| line.chars().count() <= MAX_LINE_WIDTH), "{text}");
        assert!(text.contains("      4 seeds    61 s\n    seed 3, something"), "{text}");
        assert!(text.contains(" > 5000 seeds    61 s\n    NOT FOUND\n1 of 2 found"), "{text}");
    }
}
