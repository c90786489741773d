//! Caches the results of mutation testing across runs with the same sources.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use serde_json::{Value, json};

use super::{Mutant, MutantError, MutantLimits, MutantReport, MutantResult};

/// A file with one line of JSON for each evaluated mutant.
#[derive(Debug)]
pub struct ResultCache {
    path: PathBuf,
    /// The hash that identifies the simulator's sources.
    source_hash: String,
    records: Vec<Value>,
}

impl ResultCache {
    /// Opens the cache. A missing file counts as empty.
    pub fn open(path: PathBuf, source_hash: String) -> Result<ResultCache, MutantError> {
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
            Err(error) => return Err(MutantError::with_path(&path)(error)),
        };
        // A run that was interrupted may have left an incomplete line. It is ignored.
        let records = text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        Ok(ResultCache { path, source_hash, records })
    }

    /// Returns the cached result of a mutant, if the same sources and patch were already evaluated
    /// with compatible limits.
    pub fn get(
        &self,
        mutant: &Mutant,
        limits: MutantLimits,
    ) -> Result<Option<MutantReport>, MutantError> {
        let key = self.key(mutant)?;
        let has_key = |record: &&Value| record["key"] == key.as_str();
        let reports = self.records.iter().rev().filter(has_key).filter_map(|record| {
            let seeds_tried = record["seeds"].as_u64()?;
            // A kill is valid if it is within the seed limit, and a survival if it covers that
            // limit.
            let result = match record["verdict"].as_str()? {
                "found" if seeds_tried <= limits.max_seeds => {
                    let violation = record["text"].as_str()?.to_owned();
                    MutantResult::Killed { seed: record["seed"].as_u64()?, seeds_tried, violation }
                }
                "not_found" if seeds_tried >= limits.max_seeds => {
                    MutantResult::Survived { seeds_tried }
                }
                _ => return None,
            };
            let elapsed = Duration::from_secs(record["took_s"].as_u64()?);
            Some(MutantReport { mutant: mutant.clone(), result, elapsed })
        });
        Ok(reports.into_iter().next())
    }

    /// Appends the result of a mutant to the cache file.
    pub fn insert(&self, report: &MutantReport) -> Result<(), MutantError> {
        let mut record = report.to_json();
        record["key"] = json!(self.key(&report.mutant)?);
        let file = OpenOptions::new().create(true).append(true).open(&self.path);
        // Use a single write, so that lines from concurrent processes don't interleave.
        let result = file.and_then(|mut file| file.write_all(format!("{record}\n").as_bytes()));
        result.map_err(MutantError::with_path(&self.path))
    }

    fn key(&self, mutant: &Mutant) -> Result<String, MutantError> {
        let patch = mutant.read_patch()?;
        Ok(format!("{} {patch}", self.source_hash))
    }
}
