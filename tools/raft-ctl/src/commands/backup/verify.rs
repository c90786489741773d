//! `backup verify`: read every file, and replay all entries. The state must have the cluster's hash at each
//! recorded checkpoint, and that of each base.

use std::collections::{BTreeMap, VecDeque};

use raft_node::model::Index;
use serde::Serialize;

use super::ls::{self, PeriodObject};
use super::replayer::Replayer;
use super::{nothing_archived, open, read_logs};
use crate::archive::{BASES, Catalog, Finding, Flaw, LogFile, Name, Reader};
use crate::cli::VerifyArchiveArgs;
use crate::error::CliError;
use crate::exit::Exit;
use crate::output::{self, BAD, GOOD, Output, VERSION, styled};
use crate::progress::Progress;

/// With the wrong key, every file is a finding.
const MAX_SHOWN_FINDINGS: usize = 100;

#[derive(Serialize)]
struct VerifyObject {
    v: u32,
    verdict: &'static str,
    files: usize,
    matched_hashes: u64,
    findings: Vec<Finding>,
    /// What can be restored without the bad files.
    periods: Vec<PeriodObject>,
}

struct Verification<'a> {
    reader: &'a Reader,
    catalog: &'a Catalog,
    replayer: Replayer,
    /// The bases that the replay hasn't come to.
    bases: VecDeque<Name>,
    /// The [holes](Catalog::holes) whose files nobody has named so far.
    holes: Vec<(Index, Name)>,
    /// By the path of the file.
    findings: BTreeMap<String, Finding>,
}

pub(super) fn run(args: &VerifyArchiveArgs, out: &mut Output) -> Result<Exit, CliError> {
    let (reader, catalog) = open(&args.archive)?;
    let mut verification = Verification {
        reader: &reader,
        catalog: &catalog,
        replayer: Replayer::start(args.machine.program.as_deref())?,
        bases: catalog.bases.iter().copied().collect(),
        holes: catalog.holes(),
        findings: BTreeMap::new(),
    };
    verification.read_all()?;
    let verified = verification.conclude()?;
    let is_intact = verified.findings.is_empty();
    if is_intact && catalog.bases.is_empty() {
        return Err(nothing_archived(&reader.target));
    }
    match out.is_json() {
        true => out.json(&verified)?,
        false => print(&verified, out)?,
    }
    Ok(if is_intact { Exit::Done } else { Exit::Corrupt })
}

impl Verification<'_> {
    fn read_all(&mut self) -> Result<(), CliError> {
        let logs = &self.catalog.logs;
        let mut progress = Progress::percent("verifying");
        for (number, read) in read_logs(self.reader, logs).enumerate() {
            progress.set_part(number as u64, logs.len() as u64);
            match read? {
                Ok(file) => self.check_log(&file)?,
                Err(finding) => self.note(finding),
            }
        }
        while let Some(base) = self.bases.pop_front() {
            self.check_base(&base)?;
        }
        Ok(())
    }

    fn check_log(&mut self, file: &LogFile) -> Result<(), CliError> {
        self.check_references(file);
        while let Some(base) = self.bases.front().copied()
            && base.last.index <= file.name.last.index
        {
            self.bases.pop_front();
            self.advance(file, base.last.index)?;
            self.check_base(&base)?;
        }
        self.advance(file, file.name.last.index)
    }

    /// Replays a file up to an entry. After a break, the replay rests until the next base.
    fn advance(&mut self, file: &LogFile, last: Index) -> Result<(), CliError> {
        if self.replayer.reaches(&file.name)
            && let Some(finding) = self.replayer.advance(file, last)?
        {
            self.note(finding);
        }
        Ok(())
    }

    /// Compares a base with the replay, which then continues from the base.
    fn check_base(&mut self, name: &Name) -> Result<(), CliError> {
        let base = match self.reader.base(name, &mut |_| ())? {
            Ok(base) => base,
            Err(finding) => {
                self.note(finding);
                return Ok(());
            }
        };
        let is_reached = self.replayer.position == Some(name.last.index);
        let replayed = is_reached.then(|| self.replayer.hash()).transpose()?;
        self.replayer.load(name, &base)?;
        let recorded = self.replayer.hash()?;
        if let Some(finding) = replayed.and_then(|hash| self.replayer.compare(name, hash, recorded))
        {
            self.note(finding);
        }
        Ok(())
    }

    /// Looks for the files that the writer of this one knew.
    fn check_references(&mut self, file: &LogFile) {
        if let Some(base) = file.base.filter(|base| !self.catalog.bases.contains(base)) {
            self.note(Finding::new(Flaw::Missing, &base, "this base is missing"));
        }
        let Some(previous) = file.previous else { return };
        let is_within = |(_, next): &(Index, Name)| {
            previous.after < next.after && next.after <= previous.last.index
        };
        if let Some((first, _)) = self.holes.iter().copied().find(is_within) {
            self.holes.retain(|hole| !is_within(hole));
            let message =
                format!("it is missing: no file has entries {first} to {}", previous.last.index);
            self.note(Finding::new(Flaw::Missing, &previous, message));
        }
    }

    fn note(&mut self, finding: Finding) {
        self.findings.insert(finding.file.clone(), finding);
    }

    fn conclude(mut self) -> Result<VerifyObject, CliError> {
        let Catalog { bases, logs, foreign, .. } = self.catalog;
        // An archiver may have added a base since the archive was listed, and deleted what has expired.
        let listed = self.reader.target.list(BASES)?;
        let names = listed.iter().filter_map(|path| Name::parse(path));
        let horizon =
            Catalog::of(names.filter(|name| !foreign.contains(&name.path())).collect()).horizon;
        let is_good =
            |name: &&Name| name.last.index >= horizon && !self.findings.contains_key(&name.path());
        let restorable = Catalog::of(bases.iter().chain(logs).filter(is_good).copied().collect());
        self.findings.retain(|path, finding| {
            let has_expired = Name::parse(path).is_some_and(|name| name.has_expired(horizon));
            finding.kind != Flaw::Missing || !has_expired && !listed.contains(path)
        });

        let mut findings: Vec<Finding> = self.findings.into_values().collect();
        for (first, next) in self.holes.iter().filter(|(_, next)| next.after > horizon) {
            let message = format!("entries {first} to {} are missing before it", next.after);
            findings.push(Finding::new(Flaw::Missing, next, message));
        }
        for path in foreign {
            let message = "no archiver of this cluster has written it".to_owned();
            findings.push(Finding { kind: Flaw::Foreign, file: path.clone(), message });
        }
        Ok(VerifyObject {
            v: VERSION,
            verdict: if findings.is_empty() { "ok" } else { "corrupt" },
            files: bases.len() + logs.len(),
            matched_hashes: self.replayer.matched_hashes,
            findings,
            periods: ls::periods(&restorable),
        })
    }
}

fn print(verified: &VerifyObject, out: &mut Output) -> Result<(), CliError> {
    for finding in verified.findings.iter().take(MAX_SHOWN_FINDINGS) {
        out.words(&format!("{}  {finding}", styled(BAD, "BAD")), 2)?;
    }
    let verdict = match verified.findings.len() {
        0 => styled(GOOD, "ok"),
        count => styled(BAD, output::counted(count as u64, "problem", "problems")),
    };
    let files = output::counted(verified.files as u64, "file", "files");
    let hashes = output::count(verified.matched_hashes);
    out.words(
        &format!("{verdict}: read {files}, and matched {hashes} of the cluster's state hashes"),
        2,
    )?;
    if verified.periods.is_empty() {
        return out.line("nothing can be restored");
    }
    out.line("these moments can be restored:")?;
    out.table(&ls::table(&verified.periods))
}
