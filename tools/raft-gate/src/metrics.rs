//! Metrics, as both sides of the gate report them.

/// Name, explanation and value of a metric. The names of counters end in `_total`.
pub(crate) type Metric = (&'static str, &'static str, u64);

/// Writes metrics in the text format of Prometheus.
pub(crate) fn format_prometheus(metrics: &[Metric]) -> String {
    let format_metric = |(name, help, value): &Metric| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let name = format!("raft_gate_{name}");
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
    };
    metrics.iter().map(format_metric).collect()
}
