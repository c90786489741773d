//! Keeps a benchmark from harming the application: it replaces only values that a benchmark has
//! written, and leaves room for other writes.

use raft_client::Record;
use raft_ctl_core::codes::ErrorCode;
use raft_ctl_core::commands::scanner::for_each_current_page;
use raft_ctl_core::context::Context;
use raft_ctl_core::error::CliError;
use raft_ctl_core::output::{self, format_bytes};
use raft_state::kv::{KEY_OVERHEAD_BYTES, MAX_RANGE_KEYS, Scan};

use super::plan::{BenchPlan, DataGenerator, KEY_PREFIX};
use super::values::is_generated;

/// The scan page size, which is the maximum number of keys that one transaction may delete.
pub(super) const KEYS_PER_PAGE: u32 = MAX_RANGE_KEYS as u32;

pub(super) const BENCH_KEYS: Scan<'static> =
    Scan { prefix: KEY_PREFIX, limit: KEYS_PER_PAGE, ..Scan::ALL };

/// A benchmark may take this fraction of the store's free space. The cache of the log grows too.
const FREE_SPACE_DIVISOR: u64 = 2;

/// Whether a benchmark has written the key, and nobody else since.
pub(super) fn is_from_benchmark(record: &Record) -> bool {
    has_key_form(&record.key) && record.value.as_deref().is_some_and(is_generated)
}

fn has_key_form(key: &[u8]) -> bool {
    let number = key.strip_prefix(KEY_PREFIX).unwrap_or_default();
    !number.is_empty() && number.iter().all(u8::is_ascii_digit)
}

/// Fails if the plans would overwrite a key of another program, or take too much of `free_bytes`.
pub(super) fn check(
    plans: &[BenchPlan],
    free_bytes: Option<u64>,
    context: &Context,
) -> Result<(), CliError> {
    // All runs have the same keys.
    let plan = &plans[0];
    let mut generator = DataGenerator::new(plan, 0);
    let first = generator.key(0).to_vec();
    let mut after_last = generator.key(plan.key_count - 1).to_vec();
    after_last[plan.key_bytes - 1] += 1;
    let stored_bytes = |value_bytes| (plan.key_bytes + value_bytes) as u64 + KEY_OVERHEAD_BYTES;
    let (mut replaced_bytes, mut foreign_key) = (0, None);
    // With `--node`, the load may be stale reads from a follower, which can't serve this scan.
    let mut context = context.clone();
    context.fixed_endpoints = false;
    let scan = Scan { from: &first, to: &after_last, ..BENCH_KEYS };
    for_each_current_page(scan, &context, |records| {
        let is_used = |it: &&Record| it.key.len() == plan.key_bytes && has_key_form(&it.key);
        for record in records.iter().filter(is_used) {
            replaced_bytes +=
                stored_bytes(record.value.as_ref().map_or(0, Vec::len).min(plan.value_bytes));
            if !is_from_benchmark(record) {
                foreign_key.get_or_insert_with(|| output::quote(&record.key));
            }
        }
        Ok(())
    })?;
    if let Some(key) = foreign_key {
        let message = format!("the benchmark would overwrite {key}, which it hasn't written");
        return Err(CliError::new(ErrorCode::InUse, message)
            .hint("nothing was written; with another --key-size, it uses other keys"));
    }
    let bytes_for = |key_count: u64| key_count.saturating_mul(stored_bytes(plan.value_bytes));
    let added_bytes = bytes_for(plan.key_count).saturating_sub(replaced_bytes);
    let put_count = plans.iter().map(BenchPlan::max_put_count).fold(0, u64::saturating_add);
    check_space(added_bytes.min(bytes_for(put_count)), free_bytes)
}

fn check_space(added_bytes: u64, free_bytes: Option<u64>) -> Result<(), CliError> {
    let Some(free_bytes) = free_bytes.filter(|free| added_bytes > free / FREE_SPACE_DIVISOR) else {
        return Ok(());
    };
    let (added, free) = (format_bytes(added_bytes), format_bytes(free_bytes));
    let message = format!("the benchmark would add {added}, over half of the store's free {free}");
    Err(CliError::new(ErrorCode::MemoryFull, message)
        .hint("nothing was written; lower --keys or --value-size"))
}
