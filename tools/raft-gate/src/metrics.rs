//! Metrics, as both sides of the gate report them.

use std::fmt::Write;

/// Name, kind, explanation and value of a metric.
pub(crate) type Metric = (&'static str, &'static str, &'static str, u64);

/// Writes metrics in the text format of Prometheus.
pub(crate) fn prometheus(metrics: &[Metric]) -> String {
    let mut text = String::new();
    for (name, kind, help, value) in metrics {
        let name = format!("raft_gate_{name}");
        writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}")
            .expect("a text takes everything");
    }
    text
}
