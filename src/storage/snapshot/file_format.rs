//! Recognizes file formats by their magic bytes, so that a file of the wrong kind isn't reported as
//! corrupt.

use std::fmt;
use std::path::Path;

use crate::{AccessMode, Disk, DiskFile};

/// A kind of file that users give to a restore or an import. It displays as the end of the sentence
/// "the file is ...".
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileFormat {
    Snapshot,
    LogSegment,
    ArchiveLog,
    Json,
    EtcdDatabase,
    RedisDump,
    RedisCommands,
    RedisManifest,
    Sqlite,
    /// Holds the name of the program, which decompresses with `-dc`.
    Compressed(&'static str),
    /// Holds the name of the program.
    Encrypted(&'static str),
    Zip,
    Tar,
}

/// The offset and the magic bytes of each format. The first match counts.
const MAGIC_BYTES: &[(usize, &[u8], FileFormat)] = &[
    (0, b"RAFTSNAP", FileFormat::Snapshot),
    (0, b"RAFTSEGM", FileFormat::LogSegment),
    (0, b"RAFTARCH", FileFormat::ArchiveLog),
    // Our own files may have a user's data at this offset. The other magics could be the file name
    // with which a tarball begins.
    (256, b"\0ustar", FileFormat::Tar),
    (0, b"{\"", FileFormat::Json),
    (16, b"\xed\xda\x0c\xed", FileFormat::EtcdDatabase),
    (0, b"REDIS0", FileFormat::RedisDump),
    // An append-only file begins with `SELECT`, or with a timestamp.
    (0, b"*2\r", FileFormat::RedisCommands),
    (0, b"#TS:", FileFormat::RedisCommands),
    (0, b"file appendonly", FileFormat::RedisManifest),
    (0, b"SQLite format 3\0", FileFormat::Sqlite),
    (0, b"\x1f\x8b", FileFormat::Compressed("gzip")),
    (0, b"\x28\xb5\x2f\xfd", FileFormat::Compressed("zstd")),
    (0, b"\xfd7zXZ\0", FileFormat::Compressed("xz")),
    (0, b"BZh", FileFormat::Compressed("bzip2")),
    (0, b"\x04\x22\x4d\x18", FileFormat::Compressed("lz4")),
    (0, b"age-encryption.org/", FileFormat::Encrypted("age")),
    (0, b"-----BEGIN AGE ENCRYPTED", FileFormat::Encrypted("age")),
    (0, b"-----BEGIN PGP MESSAGE", FileFormat::Encrypted("gpg")),
    (0, b"Salted__", FileFormat::Encrypted("openssl")),
    (0, b"PK\x03\x04", FileFormat::Zip),
];

impl FileFormat {
    /// How much of a file [`FileFormat::detect`] needs.
    pub const PREFIX_BYTES: usize = 512;

    /// Recognizes a file by its first bytes.
    #[must_use]
    pub fn detect(prefix: &[u8]) -> Option<FileFormat> {
        let has_magic =
            |offset, magic| prefix.get(offset..).is_some_and(|rest: &[u8]| rest.starts_with(magic));
        let mut formats = MAGIC_BYTES.iter().filter(|(offset, magic, _)| has_magic(*offset, magic));
        formats.next().map(|(_, _, format)| *format)
    }

    /// Recognizes the file at `path`. `None` also if it can't be read.
    pub fn of_file(disk: &impl Disk, path: &Path) -> Option<FileFormat> {
        let file = disk.open(path, AccessMode::Read).ok()?;
        let mut prefix = vec![0; file.length().ok()?.min(Self::PREFIX_BYTES as u64) as usize];
        file.read_at(0, &mut prefix).ok()?;
        FileFormat::detect(&prefix)
    }

    /// Whether the file only wraps other files, and needs no key to unpack.
    #[must_use]
    pub const fn is_packed(self) -> bool {
        matches!(self, FileFormat::Compressed(_) | FileFormat::Zip | FileFormat::Tar)
    }

    /// What to do with such a file in order to get its data back.
    #[must_use]
    pub fn advice(self) -> String {
        let advice = match self {
            FileFormat::Snapshot => {
                "`raft-ctl snapshot verify FILE` checks it, and `raft --restore FILE` makes a new \
                 cluster from it"
            }
            FileFormat::LogSegment => "`raft-ctl log dump` shows its entries",
            FileFormat::ArchiveLog => "give the archive's directory to `raft-ctl backup restore`",
            FileFormat::Json | FileFormat::RedisDump => "load it with `raft-ctl import FILE`",
            FileFormat::EtcdDatabase => {
                "start etcd with it, and use `raft-ctl import --from etcd://HOST:PORT`"
            }
            FileFormat::RedisCommands | FileFormat::RedisManifest => {
                "load it into Redis, and use `raft-ctl import --from redis://HOST:PORT`"
            }
            FileFormat::Sqlite => "convert its rows to JSON lines for `raft-ctl import`",
            FileFormat::Compressed(program) => {
                return format!("decompress it first, with `{program} -dc FILE > NEW_FILE`");
            }
            FileFormat::Encrypted(_) => "decrypt it first",
            FileFormat::Zip => "unpack it first, with `unzip FILE`",
            FileFormat::Tar => "unpack it first, with `tar -xf FILE`",
        };
        advice.to_owned()
    }
}

impl fmt::Display for FileFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            FileFormat::Snapshot => "a snapshot",
            FileFormat::LogSegment => "a segment of a node's log",
            FileFormat::ArchiveLog => "a log file of a continuous backup",
            FileFormat::Json => "JSON, such as an export",
            FileFormat::EtcdDatabase => "an etcd database (bbolt)",
            FileFormat::RedisDump => "a Redis dump",
            FileFormat::RedisCommands => "a list of Redis commands, such as an append-only file",
            FileFormat::RedisManifest => "the manifest of an append-only file",
            FileFormat::Sqlite => "an SQLite database",
            FileFormat::Compressed(program) => return write!(f, "compressed with {program}"),
            FileFormat::Encrypted(program) => return write!(f, "encrypted with {program}"),
            FileFormat::Zip => "a zip file",
            FileFormat::Tar => "a tarball",
        })
    }
}
