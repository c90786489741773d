//! Generates the raft.ini reference page from the key definitions.

use std::fmt::Write;

use super::gate::GATE_KEYS;
use super::keys::{KeyDefault, KeySpec, ValueKind, format_range};
use super::schema;
use super::tls::TLS_KEYS;
use super::values::{format_duration, format_size};

/// The reference page of raft.ini in Markdown: the format, and every key with its range, default
/// and meaning.
#[must_use]
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    write_section(&mut page, "[Cluster]", "Give all nodes the same values.", schema::CLUSTER_KEYS);
    write_section(&mut page, "[Storage]", "Disk space, syncing and memory.", schema::STORAGE_KEYS);
    write_section(
        &mut page,
        "[Snapshot]",
        "When the log is compacted into a snapshot.",
        schema::SNAPSHOT_KEYS,
    );
    write_section(&mut page, "[Client]", "Limits for clients.", schema::CLIENT_KEYS);
    let tls_description = "Encrypted connections ([security.md](../how-to/security.md)).";
    write_section(&mut page, "[Tls]", tls_description, TLS_KEYS);
    let gate_description = "Only `raft-gate` uses these keys.";
    write_section(&mut page, "[Gate]", gate_description, GATE_KEYS);
    page.push_str(NODES_SECTION);
    write_section(
        &mut page,
        "[Node.X]",
        "One section for each label X in [Nodes].",
        schema::NODE_KEYS,
    );
    page
}

fn write_section<T>(page: &mut String, name: &str, description: &str, keys: &[KeySpec<T>]) {
    let mut text = format!("\n## {name}\n\n{description}\n\n");
    for KeySpec { name, default, kind, doc } in keys {
        let default = match default {
            KeyDefault::Text(text) => format!("default `{text}`"),
            KeyDefault::Absent(description) => format!("default: {description}"),
            KeyDefault::Required => "required".to_owned(),
        };
        writeln!(text, "- **`{name}`** ({}; {default}). {doc}", describe_allowed_values(kind))
            .expect("writing to a String can't fail");
    }
    page.push_str(&text);
}

/// Describes the allowed values more briefly than an error does, since the page explains each value
/// type once.
fn describe_allowed_values<T>(kind: &ValueKind<T>) -> String {
    match kind {
        ValueKind::Bool(_) => "switch".to_owned(),
        ValueKind::Directory(_) => "directory".to_owned(),
        ValueKind::File(_) => "file".to_owned(),
        ValueKind::Duration(_, range) => format_range(range, format_duration),
        ValueKind::Size(_, range) => format_range(range, format_size),
        _ => kind.to_string(),
    }
}

const INTRODUCTION: &str = "\
# raft.ini

raft.ini configures `raft`, `raft-ctl` and `raft-gate`. Use the same file on every host.
`raft -c raft.ini --check-config` prints each effective value with its origin, or lists all errors.
After bootstrap, the membership is stored in the cluster's log, and the file only supplies addresses
and settings.

<!-- This page is generated from src/ops/config/. -->

## Format

The file is UTF-8, at most 256 KiB long, in the format of Python's `configparser`:

- Each `[Section]` appears once, and so does each `Key = Value` or `Key: Value` in it. Section names
  are case-sensitive; keys aren't.
- Comments begin with `#` or `;`, on a line of their own.
- Values are literal: quotes, `~` and variables aren't interpreted. `%%` is a percent sign.
  References to other keys, `[DEFAULT]` and continuation lines are errors.
- A switch is `True`, `yes`, `on` or `1`, or `False`, `no`, `off` or `0`.
- A duration is a number with `ms` (the default), `s`, `m`, `h` or `d`, or a sum such as `1m30s`.
- A size is a number with `B` (the default), `KiB` to `TiB`, or the decimal `KB` to `TB`.
- Relative paths start at the working directory.

## Overriding the file

Flags override the environment, which overrides the file.

- A flag looks like `--set Cluster.ElectionTimeout=2s` or `--set Node.A.Port=4000`. If you omit
  the node's label (`A`), the flag applies to the node being started. The last flag for a key wins.
- A variable looks like `RAFT_CLUSTER_ELECTIONTIMEOUT` or `RAFT_NODE_A_PORT`, with `_` for any
  punctuation. A near miss, such as `RAFT_GATE_REQUIRE_LOGIN`, is an error, and so is any unknown
  variable that begins with `RAFT_TLS`. Other unknown variables have no effect, like those that
  Kubernetes and Docker set for a service.
- `RAFT_ENDPOINTS`, and `--endpoints` of `raft-gate`, replace only the nodes' addresses. The default
  raft.ini still applies if it has a key in `[Gate]`, TLS, a `ClusterId`, or a `Name` other than
  `raft`. It is an error if that file is unreadable or invalid. Pass `-c /dev/null` to read no file.

## Nodes in the environment

If the environment variable `RAFT_NODES` lists the nodes, the programs need no raft.ini:

```sh
export RAFT_NODES=A=10.0.0.1:3111,B=10.0.0.2:3111,C=10.0.0.3:3111
raft -n B --data /var/lib/raft --listen 0.0.0.0
```

A node's position in `RAFT_NODES` is its number, so **never reorder the list**. Append new nodes,
and leave an empty entry for a removed one. Labels default to `node1`, `node2` and so on. Changes
need a restart.

If a raft.ini exists, it is still read, unless you pass `-c /dev/null`. `RAFT_NODES` replaces only
the file's `[Nodes]` section and each node's `Host` and `Port`.
";

const NODES_SECTION: &str = "
## [Nodes]

`NodeN = X` gives the node with label X the number N (1..65535; gaps are allowed). A cluster has
1 to 64 nodes. A label has 1..64 letters, digits, `-`, `_` or `.`, and can't consist only of digits.
Labels must differ in more than case or punctuation.

Never renumber a node, because its data directory belongs to its number. A node with an empty data
directory can reuse the number of a removed node, or of a node that it
[replaces](../how-to/membership.md#replace-a-lost-host-or-disk).
";
