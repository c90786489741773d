//! The fuzzing entry point for the RDB parser. It needs no cluster.

use std::io::Cursor;

use raft_commands::redis::elements::Element;
use raft_ctl_core::error::CliError;
use raft_state::kv::MapKind;

use super::{RdbReader, RdbRecord, RdbValue};

/// The collection elements of a dump, and the messages that an import would print about the dump.
#[derive(Default, Debug)]
pub struct DumpContent {
    /// The elements of all collections, up to the error.
    pub elements: Vec<(MapKind, Element)>,
    /// Descriptions of the data that can't be imported.
    pub warnings: Vec<String>,
    /// The error that stopped parsing, if any.
    pub error: Option<String>,
}

/// Reads all keys of a dump.
pub fn read_dump(bytes: &[u8]) -> DumpContent {
    let mut content = DumpContent::default();
    if let Err(error) = read_into(bytes, &mut content) {
        content.error = Some(error.message().to_owned());
    }
    content
}

fn read_into(bytes: &[u8], content: &mut DumpContent) -> Result<(), CliError> {
    let mut reader = RdbReader::open(Cursor::new(bytes))?;
    loop {
        match reader.next_record()? {
            RdbRecord::Key(key) => {
                let value = reader.read_value(&key, &mut |kind, element| {
                    content.elements.push((kind, element));
                    Ok(())
                })?;
                if let RdbValue::Unsupported(reason) = value {
                    content.warnings.push(reason);
                }
            }
            RdbRecord::Unsupported(description) => content.warnings.push(description),
            RdbRecord::Eof => return Ok(()),
        }
    }
}
