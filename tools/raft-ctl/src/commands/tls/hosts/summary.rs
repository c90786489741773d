//! Prints what `init` and `host` have written, and what to do next.

use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{BOLD, JSON_VERSION, Output, Table, styled};
use raft_model::NodeId;
use serde::Serialize;

use super::ClusterFile;
use super::directory::HostDirectory;
use crate::tls::CA_STEM;

pub(super) struct Summary<'a> {
    file: &'a ClusterFile,
    hosts: Vec<HostJson>,
}

#[derive(Serialize)]
struct SummaryJson<'a> {
    v: u32,
    outcome: &'static str,
    dry_run: bool,
    hosts: &'a [HostJson],
}

#[derive(Serialize)]
struct HostJson {
    node: u16,
    address: String,
    directory: String,
}

impl<'a> Summary<'a> {
    /// Describes the directories of the nodes `ids`.
    pub(super) fn new(file: &'a ClusterFile, ids: &[NodeId]) -> Summary<'a> {
        let nodes = file.pki.config.nodes.iter().filter(|node| ids.contains(&node.id));
        let hosts = nodes.map(|node| {
            let host = HostDirectory::new(&file.pki, node.id);
            HostJson {
                node: node.id.number(),
                address: node.address().to_string(),
                directory: host.path.display().to_string(),
            }
        });
        Summary { file, hosts: hosts.collect() }
    }

    pub(super) fn print_for_new_cluster(&self, out: &mut Output) -> Result<(), CliError> {
        if !self.print_hosts(out)? {
            return Ok(());
        }
        let text = format!(
            "Once all nodes are up, raft-ctl works in this directory, as the user admin. Keep {} \
             private, and off the hosts: it has the keys of the CA and of admin.",
            self.file.pki.directory.path.display()
        );
        out.print_wrapped(&text, 0)
    }

    pub(super) fn print_for_new_host(
        &self,
        is_replacement: bool,
        renewed_stems: &[String],
        has_config_changed: bool,
        out: &mut Output,
    ) -> Result<(), CliError> {
        if !self.print_hosts(out)? {
            return Ok(());
        }
        let ClusterFile { path, loaded, pki, .. } = self.file;
        let mut sentences = Vec::new();
        for host in &self.hosts {
            let verb = if is_replacement { "replace" } else { "add" };
            let (raft_ctl, id) = (&pki.directory.raft_ctl, host.node);
            let joins = NodeId::new(id).is_some_and(|id| loaded.node_settings(id).auto_join);
            sentences.push(if joins {
                "The node joins by itself, if a majority of the cluster is up.".to_owned()
            } else {
                format!("AutoJoin is off, so add --join, and run `{raft_ctl} members {verb} {id}`.")
            });
            if !renewed_stems.is_empty() {
                let revoke =
                    pki.suggest("revoke", &[&["--previous".to_owned()], renewed_stems].concat());
                sentences
                    .push(format!("Once it votes, run {revoke}, or the old host can come back."));
            } else if is_replacement && !pki.directory.key_path(CA_STEM).exists() {
                sentences.push(
                    "Without ca.key, it has the old host's keys: never start that again."
                        .to_owned(),
                );
            }
        }
        if has_config_changed {
            sentences.push(format!("Copy the new {} to the other hosts too.", path.display()));
        }
        out.print_wrapped(&sentences.join(" "), 0)
    }

    /// Returns whether advice may follow.
    fn print_hosts(&self, out: &mut Output) -> Result<bool, CliError> {
        let dry_run = self.file.pki.directory.dry_run;
        if out.is_json() {
            let hosts = &self.hosts;
            out.print_json(&SummaryJson { v: JSON_VERSION, outcome: "ok", dry_run, hosts })?;
            return Ok(false);
        }
        let heading = if dry_run {
            "would be written:"
        } else {
            "Copy each directory to its host, and start the node in it:"
        };
        out.print_line(styled(BOLD, heading))?;
        let mut table = Table::new(&["DIRECTORY", "HOST", "COMMAND"]);
        for HostJson { node, address, directory, .. } in &self.hosts {
            let command = format!("raft -c raft.ini -n {node}");
            table.add_row(vec![directory.clone(), address.clone(), command], None);
        }
        out.print_table(&table)?;
        Ok(!dry_run)
    }
}
