//! Judges planted bugs of the consensus core by exploring small clusters.

use serde_json::Value;

use super::subprocess::command_error;
use super::{Mutant, MutantError, MutantHarness, PatchError};

/// What an exploration has made of a planted bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExplorationResult {
    /// A scope has shown it.
    Found {
        /// The name of the scope.
        scope: String,
        /// The finding.
        violation: String,
        /// The shortest way there.
        script: String,
    },
    /// No scope has shown it.
    NotFound,
    /// The patch doesn't fit the tree, or can't be put behind a switch.
    Inapplicable(String),
}

impl Mutant {
    /// Whether the bug is in the consensus core.
    pub fn is_in_core(&self) -> Result<bool, MutantError> {
        Ok(self.changed_files()?.iter().any(|file| file.starts_with("src/consensus")))
    }
}

impl MutantHarness {
    /// Explores all scopes that have names, with the bug switched on.
    pub fn explore(&self, mutant: &Mutant) -> Result<ExplorationResult, MutantError> {
        if let Some(PatchError::NotApplied(reason) | PatchError::NotBuilt(reason)) =
            self.original_tree.find_patch_error(mutant)?
        {
            return Ok(ExplorationResult::Inapplicable(reason));
        }
        self.explore_scopes(Some(mutant), &[])
    }

    /// Explores the scopes with these names. Without names, it explores all.
    pub(super) fn explore_scopes(
        &self,
        mutant: Option<&Mutant>,
        names: &[&str],
    ) -> Result<ExplorationResult, MutantError> {
        let output = self.run_simulator(mutant, &[&["explore", "--json"], names].concat())?;
        if output.status.success() {
            return Ok(ExplorationResult::NotFound);
        }
        parse_violation(&output.stdout).ok_or_else(|| command_error("an exploration", &output))
    }
}

/// The finding is in the last scope, because an exploration ends with it.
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
