//! The archives of `nats audit gather`. Only the JetStream report of each server is unpacked, and only in memory.

use std::fmt::Display;
use std::io::{Cursor, Read};

use serde_json::value::RawValue;
use zip::ZipArchive;

use super::check_ratio;
use crate::base::failure::{Failure, FailureKind};
use crate::base::text::printable;
use crate::input::reader::unreadable;
use crate::input::values::{VALUE_BYTES_MAX, without_accounts};
use crate::observe::epoch::BYTES_MAX;

const ARCHIVE_BYTES_MAX: u64 = 120 << 20;
/// The limit on the unpacked size of all JetStream reports in an archive together, including their lists of
/// streams.
const UNPACKED_BYTES_MAX: u64 = 512 << 20;
const FILES_MAX: usize = 300_000;
/// The beginning of each entry in the directory of a zip archive.
const DIRECTORY_ENTRY: &[u8] = b"PK\x01\x02";

/// Returns the replies to `JSZ` in an archive.
pub(super) fn replies(source: impl Read, name: &str) -> Result<Vec<Box<RawValue>>, Failure> {
    let mut bytes = Vec::new();
    source.take(ARCHIVE_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| unreadable(name, &error))?;
    let packed = bytes.len() as u64;
    if packed > ARCHIVE_BYTES_MAX {
        return Err(too_large(name, format_args!("{} MiB", ARCHIVE_BYTES_MAX >> 20)));
    }
    // The `zip` crate keeps the archive's whole directory in memory, so count the entries first.
    if memchr::memmem::find_iter(&bytes, DIRECTORY_ENTRY).nth(FILES_MAX).is_some() {
        return Err(too_large(name, format_args!("{FILES_MAX} files")));
    }
    let mut archive = ZipArchive::new(Cursor::new(bytes)).map_err(|error| damaged(name, error))?;
    let (mut replies, mut unpacked, mut kept) = (Vec::new(), 0, 0);
    for index in 0..archive.len() {
        let path = archive.name_for_index(index).and_then(Result::ok).unwrap_or_default().into_owned();
        if !is_report(&path) {
            continue;
        }
        let broken = |error: &dyn Display| damaged(name, format_args!("{path}: {error}"));
        let file = archive.by_index(index).map_err(|error| broken(&error))?;
        let size = file.size();
        unpacked = size.saturating_add(unpacked);
        if size > VALUE_BYTES_MAX as u64 || unpacked > UNPACKED_BYTES_MAX {
            let (one, all) = (VALUE_BYTES_MAX >> 20, UNPACKED_BYTES_MAX >> 20);
            return Err(too_large(
                name,
                format_args!("{one} MiB for a JetStream report and {all} MiB for all"),
            ));
        }
        check_ratio(packed, unpacked).map_err(|error| unreadable(name, &error))?;
        let mut text = Vec::new();
        // Read to the end of the entry, because only then is its checksum verified.
        if file.take(size + 1).read_to_end(&mut text).map_err(|error| broken(&error))? as u64 != size {
            return Err(broken(&"its size does not match the zip header"));
        }
        let reply =
            without_accounts(serde_json::from_slice::<&RawValue>(&text).map_err(|error| broken(&error))?);
        kept += reply.get().len();
        if kept > BYTES_MAX {
            let limit = BYTES_MAX >> 20;
            return Err(too_large(
                name,
                format_args!("{limit} MiB for all JetStream reports, not counting their stream lists"),
            ));
        }
        replies.push(reply);
    }
    if replies.is_empty() {
        return Err(Failure::new(
            FailureKind::Input,
            format!("{name} is a zip archive that contains no JetStream report"),
            "run `nats audit gather` in the system account, including the server endpoints. Unpack any other archive \
             first: `unzip -p FILE | metawatch … -`",
        ));
    }
    Ok(replies)
}

/// Whether this archive entry is a server's JetStream report, or the first page of a paginated report. Later
/// pages aren't needed, because they only list more accounts.
fn is_report(path: &str) -> bool {
    let mut parts = path.rsplit(['/', '\\']);
    matches!(
        (parts.next(), parts.next()),
        (Some("0001.json"), Some("jetstream_info")) | (Some("jetstream_info.json"), _)
    )
}

fn damaged(name: &str, why: impl Display) -> Failure {
    let why: String = printable(&why.to_string()).chars().take(300).collect();
    let message = format!("cannot read {name}: the zip archive is damaged or incomplete ({why})");
    Failure::new(FailureKind::Input, message, "copy it again, or repeat `nats audit gather`")
}

fn too_large(name: &str, limit: impl Display) -> Failure {
    Failure::new(
        FailureKind::Input,
        format!("the archive {name} is too large: the limit is {limit}"),
        "save the output of `nats server request jetstream` instead",
    )
}
