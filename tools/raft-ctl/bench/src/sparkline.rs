//! Sparklines: single-line bar charts for the terminal.

/// The maximum width of a sparkline.
const MAX_COLUMNS: usize = 40;

/// A dot for zero, followed by one block character per eighth of the maximum value.
const BARS: [char; 9] = [
    '.', '\u{2581}', '\u{2582}', '\u{2583}', '\u{2584}', '\u{2585}', '\u{2586}', '\u{2587}',
    '\u{2588}',
];

/// Draws `values` on a scale that starts at zero. Values that share a column are reduced with
/// `pick_worse`, since a mean would hide a stall.
pub(super) fn sparkline(values: &[f64], pick_worse: fn(f64, f64) -> f64) -> String {
    let max_value = values.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    let bar = |value: f64| BARS[(value / max_value * (BARS.len() - 1) as f64).ceil() as usize];
    let columns = values.chunks(values.len().div_ceil(MAX_COLUMNS).max(1));
    columns.filter_map(|column| column.iter().copied().reduce(pick_worse)).map(bar).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stall_is_visible_in_run_of_any_length() {
        assert_eq!(
            sparkline(&[800.0, 400.0, 0.0, 1.0], f64::min),
            String::from_iter([8, 4, 0, 1].map(|eighths| BARS[eighths]))
        );
        assert_eq!(sparkline(&[0.0, 0.0], f64::min), "..");
        let mut hour = [100.0; 3600];
        hour[100] = 0.0;
        assert_eq!(
            sparkline(&hour, f64::min).replace(BARS[8], "#"),
            format!("#.{}", "#".repeat(38))
        );
    }
}
