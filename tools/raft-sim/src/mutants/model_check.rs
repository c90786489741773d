//! Evaluates mutants of the consensus core by model-checking small clusters.

use serde_json::Value;

use super::subprocess::command_error;
use super::{Mutant, MutantError, MutantHarness, PatchError};

/// The result of model-checking a mutant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExplorationResult {
    /// A scope killed the mutant.
    Found {
        /// The name of the scope.
        scope: String,
        /// The violation that the model checker reported.
        violation: String,
        /// The shortest trace that leads to the violation.
        script: String,
    },
    /// No scope reported a violation, so the mutant survived.
    NotFound,
    /// The patch doesn't apply to the source tree, or can't be put behind a switch.
    Inapplicable(String),
}

impl Mutant {
    /// Whether the mutant changes the consensus core.
    pub fn is_in_core(&self) -> Result<bool, MutantError> {
        Ok(self.changed_files()?.iter().any(|file| file.starts_with("src/consensus")))
    }
}

impl MutantHarness {
    /// Explores all named scopes with the mutant enabled.
    pub fn explore(&self, mutant: &Mutant) -> Result<ExplorationResult, MutantError> {
        if let Some(PatchError::NotApplied(reason) | PatchError::NotSwitchable(reason)) =
            self.original_tree.find_patch_error(mutant)?
        {
            return Ok(ExplorationResult::Inapplicable(reason));
        }
        self.explore_scopes(Some(mutant), &[])
    }

    /// Explores the given scopes, or all scopes if `scope_names` is empty.
    pub(super) fn explore_scopes(
        &self,
        mutant: Option<&Mutant>,
        scope_names: &[&str],
    ) -> Result<ExplorationResult, MutantError> {
        let output = self.run_simulator(mutant, &[&["explore", "--json"], scope_names].concat())?;
        if output.status.success() {
            return Ok(ExplorationResult::NotFound);
        }
        parse_violation(&output.stdout).ok_or_else(|| command_error("an exploration", &output))
    }
}

/// Parses the violation from the last scope of the report, since exploration stops at the first
/// violation.
fn parse_violation(report: &[u8]) -> Option<ExplorationResult> {
    let report: Value = serde_json::from_slice(report).ok()?;
    let last_scope = report["scopes"].as_array()?.last()?;
    let field = |name: &str| last_scope[name].as_str().map(str::to_owned);
    Some(ExplorationResult::Found {
        scope: field("scope")?,
        violation: field("finding")?,
        script: field("script")?,
    })
}
