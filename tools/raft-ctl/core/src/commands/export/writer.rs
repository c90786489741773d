//! Writes an export so that only a complete one is well-formed.
//!
//! Until the export has finished, its output ends after the first byte of a record. So if it fails or
//! is killed, `import`, `jq` and `redis-cli --pipe` report an error for what it leaves behind.

use raft_ctl_args::ExportFormat;
use serde::Serialize;

use crate::error::CliError;
use crate::output::{Output, make_stdout_private, sanitize_json};

const BUFFER_BYTES: usize = 64 << 10;

pub struct ExportWriter<'a> {
    out: &'a mut Output,
    format: ExportFormat,
    /// The bytes that aren't written yet. After the first record, this is never empty.
    buffer: Vec<u8>,
}

impl ExportWriter<'_> {
    pub fn new(format: ExportFormat, out: &mut Output) -> ExportWriter<'_> {
        make_stdout_private();
        ExportWriter { out, format, buffer: Vec::new() }
    }

    pub fn write_json(&mut self, record: &impl Serialize) -> Result<(), CliError> {
        let json = serde_json::to_string(record).map_err(|it| CliError::stdout_io(it.into()))?;
        self.write_record(sanitize_json(&json).as_bytes())?;
        self.buffer.push(b'\n');
        Ok(())
    }

    pub fn write_record(&mut self, record: &[u8]) -> Result<(), CliError> {
        let Some((first, rest)) = record.split_first() else { return Ok(()) };
        let is_first_record = self.buffer.is_empty();
        self.buffer.push(*first);
        if is_first_record || self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        self.buffer.extend_from_slice(rest);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), CliError> {
        self.out.write_raw(&self.buffer)?;
        self.buffer.clear();
        self.out.flush()
    }

    /// Ends the output. If `result` is an error, the last record is an unfinished one. An empty
    /// output would look like the export of an empty range.
    pub fn finish<T>(mut self, result: Result<T, CliError>) -> Result<T, CliError> {
        let Err(error) = result else { return self.flush().and(result) };
        let is_begun = !self.buffer.is_empty();
        match self.format {
            // With --json, the error is the only line, and no valid record either.
            ExportFormat::Json if !is_begun && (self.out.is_json() || self.out.is_terminal()) => {}
            ExportFormat::Json => self.buffer.extend_from_slice(b"{\n"),
            ExportFormat::Redis => self.buffer.push(b'*'),
        }
        // The first error matters more.
        let _ = self.flush();
        Err(if is_begun { error.detail("don't import the output") } else { error })
    }
}
