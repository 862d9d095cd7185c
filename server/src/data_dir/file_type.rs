//! Recognizes the files that users give to the wrong command, and names the right one.

pub(crate) mod gzip;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use crate::base::shell::shell_word;
use gzip::Gunzip;

pub(crate) const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY";
const BACKUP_MAGIC: &[u8] = b"ZNODSNAP";

/// The magic number of tar is at this offset.
const TAR_OFFSET: usize = 257;
pub(crate) const HEAD_LENGTH: u64 = 512;

/// What a file contains, judged by its first bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileType {
    /// A backup or snapshot of `znoded`.
    Backup,
    Log,
    ZooKeeperSnapshot,
    ZooKeeperLog,
    /// The output of `znode export`.
    ExportedText,
    /// With the program that decompresses it.
    Compressed(&'static str),
    Archive,
    /// It has zeros, or only the first bytes of a backup.
    Damaged,
    Unknown,
}

impl FileType {
    /// Returns the type of a regular file, or of its contents if gzip has compressed it.
    pub(crate) fn of(path: &Path) -> io::Result<FileType> {
        let mut head = Vec::new();
        File::open(path)?.take(HEAD_LENGTH).read_to_end(&mut head)?;
        if head.starts_with(&gzip::MAGIC) {
            head.clear();
            Gunzip::new(BufReader::new(File::open(path)?))
                .take(HEAD_LENGTH)
                .read_to_end(&mut head)?;
        }
        Ok(FileType::of_head(&head))
    }

    /// Returns the type of a file that begins with these [`HEAD_LENGTH`] bytes.
    pub(crate) fn of_head(head: &[u8]) -> FileType {
        let magics: [(&[u8], FileType); 10] = [
            (BACKUP_MAGIC, FileType::Backup),
            (b"ZNODELOG", FileType::Log),
            (b"ZKSN", FileType::ZooKeeperSnapshot),
            (SNAPPY_MAGIC, FileType::ZooKeeperSnapshot),
            (b"ZKLG", FileType::ZooKeeperLog),
            (b"znodefs export ", FileType::ExportedText),
            (b"\x28\xb5\x2f\xfd", FileType::Compressed("zstd")),
            (b"\xfd7zXZ", FileType::Compressed("xz")),
            (b"BZh", FileType::Compressed("bzip2")),
            (b"PK\x03\x04", FileType::Archive),
        ];
        if let Some((_, found)) = magics.iter().find(|(magic, _)| head.starts_with(magic)) {
            return *found;
        }
        if head.get(TAR_OFFSET..).is_some_and(|rest| rest.starts_with(b"ustar")) {
            return FileType::Archive;
        }

        let differences = head.iter().zip(BACKUP_MAGIC).filter(|(found, magic)| found != magic);
        let has_wrong_byte = head.len() > BACKUP_MAGIC.len() && differences.count() == 1;
        if has_wrong_byte || BACKUP_MAGIC.starts_with(head) || head.starts_with(&[0; 8]) {
            FileType::Damaged
        } else {
            FileType::Unknown
        }
    }

    /// Says what the file `name` is and which command takes it, if that is known.
    pub(crate) fn explanation(self, name: &Path) -> Option<String> {
        let file = shell_word(name);
        let text = match self {
            FileType::Backup => {
                format!("a backup of znoded: create a replica with `znoded restore {file} DIR`")
            }
            FileType::Log => "a transaction log of znoded: create a backup from its dataDir with \
                              `znoded backup DIR FILE`"
                .to_owned(),
            FileType::ZooKeeperSnapshot => format!(
                "a snapshot of Apache ZooKeeper, which lacks all later transactions: import the \
                 server's whole dataDir, or the snapshot alone with `znoded import --accept-damage \
                 {file} DIR`"
            ),
            FileType::ZooKeeperLog => "a transaction log of Apache ZooKeeper: import the server's \
                                       whole dataDir with `znoded import DIR DATADIR`"
                .to_owned(),
            FileType::ExportedText => format!(
                "the text of `znode export`: load it into a running ensemble with `zcat -f {file} \
                 | znode import PATH`"
            ),
            FileType::Compressed(program) => format!(
                "compressed with {program}: if it is a backup, run `{program} -dc {file} | znoded \
                 restore - DIR`"
            ),
            FileType::Archive => "an archive: unpack it first".to_owned(),
            FileType::Damaged | FileType::Unknown => return None,
        };
        Some(format!("{} is {text}", name.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_broken_magic_number_is_damage() {
        for head in [&b"ZNOD"[..], b"ZNXDSNAP\x01", &[0; 64]] {
            assert_eq!(FileType::of_head(head), FileType::Damaged);
        }
        for head in [&b"dataDir=/data"[..], b"x", b"<html>"] {
            assert_eq!(FileType::of_head(head), FileType::Unknown);
        }
    }
}
