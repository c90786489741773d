//! The numbers and strings of an RDB file.

use std::fmt::Display;
use std::io::{self, Read, Seek, SeekFrom};

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};

use crate::codes::Code;
use crate::error::CliError;

/// A longer string is skipped. That is more than any value of the cluster, or any packed collection
/// with usual settings.
const MAX_STRING_BYTES: u64 = 16 << 20;

static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

pub(super) type Result<T> = std::result::Result<T, CliError>;

pub(super) struct Input<R> {
    from: R,
    pub(super) position: u64,
    pub(super) size: u64,
    /// The length of a string that was skipped, and read as an empty one.
    pub(super) skipped_bytes: Option<u64>,
}

/// How a string is stored.
enum Stored {
    Integer(i64),
    Plain(u64),
    Compressed { stored_bytes: u64, bytes: u64 },
}

pub(super) fn unreadable(error: io::Error) -> CliError {
    CliError::local("the dump of Redis can't be read", error)
}

impl<R: Read + Seek> Input<R> {
    pub(super) fn new(mut from: R) -> Result<Input<R>> {
        let size = from.seek(SeekFrom::End(0)).map_err(unreadable)?;
        from.rewind().map_err(unreadable)?;
        Ok(Input { from, position: 0, size, skipped_bytes: None })
    }

    pub(super) fn damaged(&self, what: impl Display) -> CliError {
        let text = format!("the dump of Redis is damaged before byte {}: {what}", self.position);
        CliError::new(Code::BadInput, text).hint("`redis-check-rdb` may tell more")
    }

    /// Whether the file ends with its checksum, or with the 0 of `rdbchecksum no`.
    pub(super) fn has_right_checksum(&mut self) -> Result<bool> {
        let (mut sum, mut buffer) = (CHECKSUM.digest(), vec![0; 64 << 10]);
        self.go_to(0)?;
        while let left @ 1.. = (self.size - self.position).saturating_sub(8) {
            let chunk = &mut buffer[..left.min(64 << 10) as usize];
            self.fill(chunk)?;
            sum.update(chunk);
        }
        Ok([0, sum.finalize()].contains(&u64::from_le_bytes(self.array()?)))
    }

    /// Goes to a position within the file.
    pub(super) fn go_to(&mut self, position: u64) -> Result<()> {
        let distance = position.cast_signed() - self.position.cast_signed();
        self.position = position;
        self.from.seek_relative(distance).map_err(unreadable)
    }

    /// The position after so many more bytes.
    fn after(&self, bytes: u64) -> Result<u64> {
        let end = self.position.checked_add(bytes).filter(|end| *end <= self.size);
        end.ok_or_else(|| self.damaged("it ends too early"))
    }

    pub(super) fn skip(&mut self, bytes: u64) -> Result<()> {
        self.go_to(self.after(bytes)?)
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<()> {
        self.position = self.after(buffer.len() as u64)?;
        self.from.read_exact(buffer).map_err(unreadable)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N]> {
        let mut array = [0; N];
        self.fill(&mut array).map(|()| array)
    }

    pub(super) fn byte(&mut self) -> Result<u8> {
        self.array().map(|[byte]| byte)
    }

    /// Milliseconds since 1970.
    pub(super) fn time(&mut self) -> Result<i64> {
        self.array().map(i64::from_le_bytes)
    }

    pub(super) fn number(&mut self) -> Result<u64> {
        let first = self.byte()?;
        self.number_after(first)
    }

    pub(super) fn skip_numbers(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    fn number_after(&mut self, first: u8) -> Result<u64> {
        match first {
            ..0x40 => Ok(first.into()),
            0x40..0x80 => Ok(u16::from_be_bytes([first & 0x3f, self.byte()?]).into()),
            0x80 => Ok(u32::from_be_bytes(self.array()?).into()),
            0x81 => Ok(u64::from_be_bytes(self.array()?)),
            _ => Err(self.damaged("expected a length")),
        }
    }

    fn stored(&mut self) -> Result<Stored> {
        Ok(match self.byte()? {
            0xc0 => Stored::Integer(i8::from_le_bytes(self.array()?).into()),
            0xc1 => Stored::Integer(i16::from_le_bytes(self.array()?).into()),
            0xc2 => Stored::Integer(i32::from_le_bytes(self.array()?).into()),
            0xc3 => Stored::Compressed { stored_bytes: self.number()?, bytes: self.number()? },
            first => Stored::Plain(self.number_after(first)?),
        })
    }

    pub(super) fn skip_string(&mut self) -> Result<()> {
        match self.stored()? {
            Stored::Integer(_) => Ok(()),
            Stored::Plain(stored_bytes) | Stored::Compressed { stored_bytes, .. } => {
                self.skip(stored_bytes)
            }
        }
    }

    pub(super) fn string(&mut self) -> Result<Bytes> {
        match self.stored()? {
            Stored::Integer(number) => Ok(number.to_string().into()),
            Stored::Plain(bytes) => self.bytes(bytes),
            Stored::Compressed { stored_bytes, bytes } => {
                if bytes.max(stored_bytes) > MAX_STRING_BYTES {
                    self.skipped_bytes = Some(bytes);
                    return self.skip(stored_bytes).map(|()| Bytes::new());
                }
                let string = decompress(&self.bytes(stored_bytes)?, bytes as usize);
                string.map(Bytes::from).ok_or_else(|| self.damaged("a compressed string is wrong"))
            }
        }
    }

    pub(super) fn bytes(&mut self, count: u64) -> Result<Bytes> {
        if count > MAX_STRING_BYTES {
            self.skipped_bytes = Some(count);
            return self.skip(count).map(|()| Bytes::new());
        }
        let mut bytes = vec![0; count as usize];
        self.fill(&mut bytes).map(|()| bytes.into())
    }
}

/// LZF: each step is a run of literal bytes, or repeats some of the output.
fn decompress(mut from: &[u8], bytes: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(bytes);
    while let Some(&control) = from.split_off_first().filter(|_| out.len() <= bytes) {
        let mut next = || from.split_off_first().map(|byte| usize::from(*byte));
        let low = usize::from(control & 0x1f);
        let count = match control >> 5 {
            0 => {
                out.extend(from.split_off(..=low)?);
                continue;
            }
            7 => 9 + next()?,
            short => 2 + usize::from(short),
        };
        let start = out.len().checked_sub((low << 8) + next()? + 1)?;
        // The copy may overlap what it adds.
        (start..start + count).for_each(|at| out.push(out[at]));
    }
    (out.len() == bytes).then_some(out)
}
