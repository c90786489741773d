//! The metric type and formatting that the gate's Redis and etcd front ends share.

/// The name, help text and value of a metric. Counter names end in `_total`.
pub(crate) type Metric = (&'static str, &'static str, u64);

/// Formats metrics in the Prometheus text format.
pub(crate) fn format_prometheus(metrics: &[Metric]) -> String {
    let format_metric = |(name, help, value): &Metric| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let name = format!("raft_gate_{name}");
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
    };
    metrics.iter().map(format_metric).collect()
}
