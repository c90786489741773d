//! The reference page of raft.ini, generated from the tables of keys.

use std::fmt::Write;

use super::gate::GATE;
use super::keys::{Fallback, Key};
use super::table;
use super::tls::TLS;

/// The reference page of raft.ini in Markdown: the format, and every key with its range, default
/// and meaning.
#[must_use]
pub fn reference() -> String {
    let mut page = INTRODUCTION.to_owned();
    section(&mut page, "[Cluster]", "Settings that all nodes share.", table::CLUSTER);
    section(&mut page, "[Storage]", "Disk space, syncing and memory.", table::STORAGE);
    section(&mut page, "[Snapshot]", "When the log is compacted into a snapshot.", table::SNAPSHOT);
    section(&mut page, "[Client]", "Limits for clients.", table::CLIENT);
    let tls = "Encrypted connections ([security.md](security.md)).";
    section(&mut page, "[Tls]", tls, TLS);
    let gate = "`raft-gate`, which serves Redis and etcd clients. The nodes don't use these keys.";
    section(&mut page, "[Gate]", gate, GATE);
    page.push_str(NODES);
    section(&mut page, "[Node.X]", "One section for each label X in [Nodes].", table::NODE);
    page
}

fn section<T>(page: &mut String, name: &str, meaning: &str, keys: &[Key<T>]) {
    let mut text = format!("\n## {name}\n\n{meaning}\n\n| Key | Allowed | Default | Meaning |\n");
    text.push_str("|---|---|---|---|\n");
    for Key { name, default, kind, doc } in keys {
        let default = match default {
            Fallback::Text(text) => format!("`{text}`"),
            Fallback::Absent(meaning) => (*meaning).to_owned(),
            Fallback::Required => "required".to_owned(),
        };
        writeln!(text, "| `{name}` | {kind} | {default} | {doc} |")
            .expect("a string takes any text");
    }
    page.push_str(&text);
}

const INTRODUCTION: &str = "\
# raft.ini

`raft`, `raft-ctl` and `raft-gate` read this file. Use the same file on every node. Once a cluster has formed,
the configuration in its log says who is a member. The file then only gives addresses and the
settings below.

`raft -c raft.ini --check-config` prints the effective configuration and where each value comes
from, or every error with its location. It also checks the `[Tls]` files of the nodes on this
machine, or of the node that `-n` names. This page is generated from `src/config/`.

## Format

The format of Python's `configparser`:

- `[Section]` on a line of its own, spelled exactly as below. Each section appears once.
- `Key = Value` or `Key: Value`. Keys are case-insensitive; each key appears once in its section.
- A line that begins with `#` or `;` is a comment. A comment can't follow a value on the same line.
- Values are taken as they are written: quotation marks are part of them, and `~` and `$HOME` aren't
  replaced. A path that begins with `~` is an error. So is a path or a cluster name with quotation
  marks, a variable or a comment, unless a node already stores data under that path or name.
- `%%` is a percent sign. References such as `%(name)s`, the section `[DEFAULT]` and values that
  continue on indented lines are errors.
- The file is UTF-8, with or without a byte order mark, and at most 256 KiB long. Lines may end in
  LF, CR LF or CR.

Values:

- switches: `True` or `False`, or `yes`, `no`, `on`, `off`, `1`, `0`, in any case;
- durations: a whole number with `ms`, `s`, `m`, `h` or `d`; a bare number is milliseconds;
- sizes: a whole number with `KiB`, `MiB`, `GiB`, `TiB` (powers of 1024), `KB`, `MB`, `GB`, `TB`
  (powers of 1000) or `B`; a bare number is bytes;
- relative paths are relative to the working directory.

## Overriding the file

Flags override the environment, which overrides the file, which overrides the defaults.

- Flags: `--set Section.Key=Value`, for example `--set Cluster.ElectionTimeout=2s` or
  `--set Node.A.Port=4000`. For the node that is started there are also `--host`, `--port`,
  `--listen`, `--http`, `--data` (its `DataDirectory`), and `--set Node.Key=Value` without a label.
  If a key is given several times, the last one counts.
- Environment: `RAFT_`, then section and key in capitals, with `_` for each character that isn't a
  letter or digit: `RAFT_CLUSTER_ELECTIONTIMEOUT`, `RAFT_NODE_A_PORT`. A variable of this form that
  names no key has no effect and causes a warning. `RAFT_CLIENT_ID` and `RAFT_NODE_NAMES` are no keys, but options.
- Kubernetes and Docker links set variables for each service. For a service named `raft-node-a`, they
  look like keys of node A, such as `RAFT_NODE_A_PORT=tcp://10.96.0.7:3111`. Such variables are
  ignored, with one warning for each service.

## Nodes in the environment

`RAFT_NODES` lists the nodes as `LABEL=HOST:PORT`, with commas between them. With it, `raft`,
`raft-ctl` and `raft-gate` need no file:

```sh
export RAFT_NODES=A=10.0.0.1:3111,B=10.0.0.2:3111,C=10.0.0.3:3111
raft -n B --data /var/lib/raft --listen 0.0.0.0
```

- A node's position in the list is its number, so never reorder the list. Add nodes at the end. In
  the place of a removed node, leave an empty entry: `A=10.0.0.1:3111,,C=10.0.0.3:3111`.
- Without `LABEL=`, node 2 has the label `node2`.
- If there is a file, it is still read; `-c /dev/null` prevents that. The list replaces its `[Nodes]`,
  and each node's `Host` and `Port`. The other keys of a listed node's section still apply.
- A changed list takes effect at a restart, since SIGHUP can't change the environment.
";

const NODES: &str = "
## [Nodes]

`NodeN = X` gives the node of section [Node.X] the number N (1..65535; gaps are allowed). There are
1 to 64 nodes. A number always belongs to the same node and its data: don't change it, and don't
give the number of a removed node to another host. X is the node's label: 1..64 letters, digits,
`-`, `_` or `.`, not all digits. Labels that differ only in case or punctuation are an error.
";
