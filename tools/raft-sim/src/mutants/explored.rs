//! Judges planted bugs of the consensus core by exploring small clusters.

use serde_json::Value;

use super::programs::failed;
use super::{Bench, Mutant, MutantError, Unfit};

/// What an exploration has made of a planted bug.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Explored {
    /// A scope has shown it.
    Found {
        /// The name of the scope.
        scope: String,
        /// The finding.
        finding: String,
        /// The shortest way there.
        script: String,
    },
    /// No scope has shown it.
    NotFound,
    /// The patch doesn't fit the tree, or can't be put behind a switch.
    Unfit(String),
}

impl Mutant {
    /// Whether the bug is in the consensus core.
    pub fn is_of_core(&self) -> Result<bool, MutantError> {
        Ok(self.files()?.iter().any(|file| file.starts_with("src/consensus")))
    }
}

impl Bench {
    /// Explores all scopes that have names, with the bug switched on.
    pub fn explore(&self, mutant: &Mutant) -> Result<Explored, MutantError> {
        if let Some(Unfit::NotApplied(why) | Unfit::NotBuilt(why)) =
            self.original.why_unfit(mutant)?
        {
            return Ok(Explored::Unfit(why));
        }
        self.explore_scopes(Some(mutant), &[])
    }

    /// Explores the scopes with these names. Without names, it explores all.
    pub(super) fn explore_scopes(
        &self,
        bug: Option<&Mutant>,
        names: &[&str],
    ) -> Result<Explored, MutantError> {
        let output = self.run(bug, &[&["explore", "--json"], names].concat())?;
        if output.status.success() {
            return Ok(Explored::NotFound);
        }
        found(&output.stdout).ok_or_else(|| failed("an exploration", &output))
    }
}

/// The finding is in the last scope, because an exploration ends with it.
fn found(told: &[u8]) -> Option<Explored> {
    let told: Value = serde_json::from_slice(told).ok()?;
    let last = told["scopes"].as_array()?.last()?;
    let text = |name: &str| last[name].as_str().map(str::to_owned);
    Some(Explored::Found {
        scope: text("scope")?,
        finding: text("finding")?,
        script: text("script")?,
    })
}
