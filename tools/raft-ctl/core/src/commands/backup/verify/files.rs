//! Reads every file of a timeline, and replays all entries. The state must have the cluster's hash at each
//! recorded checkpoint, and that of each base.

use std::collections::{BTreeMap, VecDeque};

use raft_archive::{
    BASES, Catalog, Error, Finding, Flaw, LogFile, LogReader, Name, Replayable as _, Replayer,
    Target, Timeline,
};
use raft_model::Index;

use crate::archive::Identities;
use crate::commands::backup::machine::ReplayMachine;
use crate::progress::Progress;

pub(super) struct Verified {
    pub(super) findings: Vec<Finding>,
    /// The good files.
    pub(super) restorable: Catalog,
    pub(super) matched_hashes: u64,
}

struct Verification<'a> {
    target: &'a Target,
    catalog: &'a Catalog,
    replayer: Replayer<ReplayMachine<'a>>,
    /// The bases that the replay hasn't come to.
    bases: VecDeque<Name>,
    /// The [holes](Catalog::holes) whose files nobody has named so far.
    holes: Vec<(Index, Name)>,
    /// By the path of the file.
    findings: BTreeMap<String, Finding>,
}

pub(super) fn check(
    timeline: &Timeline,
    identities: &Identities,
    machine: ReplayMachine<'_>,
) -> Result<Verified, Error> {
    let Timeline { target, catalog, .. } = timeline;
    let mut verification = Verification {
        target,
        catalog,
        replayer: Replayer::new(machine),
        bases: catalog.bases.iter().copied().collect(),
        holes: catalog.holes(),
        findings: BTreeMap::new(),
    };
    verification.read_all(identities)?;
    verification.conclude()
}

impl Verification<'_> {
    fn read_all(&mut self, identities: &Identities) -> Result<(), Error> {
        let logs = &self.catalog.logs;
        let mut progress = Progress::percent("verifying");
        let mut reader = LogReader::new(self.target, identities, logs);
        while let Some(read) = reader.next_from(Index::ZERO)? {
            progress.set_part((logs.len() - reader.unread_files()) as u64, logs.len() as u64);
            match read {
                Ok(file) => self.check_log(&file)?,
                Err(finding) => self.note(finding),
            }
        }
        while let Some(base) = self.bases.pop_front() {
            self.check_base(&base)?;
        }
        Ok(())
    }

    fn check_log(&mut self, file: &LogFile) -> Result<(), Error> {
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
    fn advance(&mut self, file: &LogFile, last: Index) -> Result<(), Error> {
        if self.replayer.reaches(&file.name)
            && let Err(finding) = self.replayer.advance(file, last)?
        {
            self.note(finding);
        }
        Ok(())
    }

    /// Compares a base with the replay, which then continues from the base.
    fn check_base(&mut self, name: &Name) -> Result<(), Error> {
        let is_reached = self.replayer.position == Some(name.last.index);
        let replayed = is_reached.then(|| self.replayer.machine.hash()).transpose()?;
        if let Err(finding) = self.replayer.load(self.target, name)? {
            self.note(finding);
            return Ok(());
        }
        let recorded = self.replayer.machine.hash()?;
        if let Some(replayed) = replayed
            && let Err(finding) = self.replayer.compare(name, replayed, recorded)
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

    fn conclude(mut self) -> Result<Verified, Error> {
        let Catalog { bases, logs, foreign, .. } = self.catalog;
        // An archiver may have added a base since the archive was listed, and deleted what has expired.
        let mut listed = self.target.names_in(BASES)?;
        listed.retain(|name| !foreign.contains(&name.path()));
        let now = Catalog::of(listed);
        let horizon = now.horizon.max(self.catalog.horizon);
        // The finding for an original also discredits the merged file that has it.
        let differing = self.findings.values().filter(|finding| finding.kind == Flaw::Differs);
        let differing: Vec<Name> =
            differing.filter_map(|finding| Name::parse(&finding.file)).collect();
        let is_good = |name: &&Name| {
            !self.findings.contains_key(&name.path())
                && !differing.iter().any(|original| name.may_contain(original))
        };
        let restorable = Catalog::of(bases.iter().chain(logs).filter(is_good).copied().collect());
        self.findings.retain(|path, finding| {
            let is_excused = |name: Name| name.has_expired(horizon) || now.bases.contains(&name);
            finding.kind != Flaw::Missing || !Name::parse(path).is_some_and(is_excused)
        });

        let mut findings: Vec<Finding> = self.findings.into_values().collect();
        let holes = self.holes.iter().filter(|(_, next)| next.after > horizon);
        findings.extend(holes.map(|(first, next)| Finding::hole(*first, next)));
        for path in foreign {
            let message = "it belongs to another cluster".to_owned();
            findings.push(Finding { kind: Flaw::Foreign, file: path.clone(), message });
        }
        if let Some(marker) = now.overdue {
            let message =
                format!("the archiver fails to store bases; the last is of {}", marker.moment.wall);
            findings.push(Finding::new(Flaw::Overdue, &marker, message));
        }
        Ok(Verified { findings, restorable, matched_hashes: self.replayer.matched_hashes })
    }
}
