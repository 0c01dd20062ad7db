//! Reads user-supplied text files, which may be encoded in UTF-8 or UTF-16.

use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read};
use std::path::Path;

/// The maximum size of a credentials, context or PEM file. A bundle of all public CA certificates is about
/// 250 kB.
const MIB_MAX: u64 = 4;
/// The length of the longest byte order mark.
const BOM_LEN_MAX: usize = 3;
/// How many bytes of UTF-16 are decoded at once.
const CHUNK_BYTES: u64 = 1 << 16;

/// Returns the content of a small file. UTF-16 is converted to UTF-8, and other bytes stay as they are.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take((MIB_MAX << 20) + 1).read_to_end(&mut bytes)? as u64 > MIB_MAX << 20 {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("it is larger than the limit of {MIB_MAX} MiB"),
        ));
    }
    if bytes.starts_with(b"\xff\xfe\0\0") || bytes.starts_with(b"\0\0\xfe\xff") {
        return Err(io::Error::new(ErrorKind::InvalidData, "it is saved as UTF-32, not as UTF-8 or UTF-16"));
    }
    let mut text = Vec::new();
    as_utf8(Box::new(Cursor::new(bytes)))?.read_to_end(&mut text)?;
    Ok(text)
}

/// Returns the text of a small file.
pub(crate) fn read_to_string(path: &Path) -> io::Result<String> {
    String::from_utf8(read(path)?)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "its encoding is neither UTF-8 nor UTF-16"))
}

/// Runs `read` on another thread, because a disk may hang.
pub(crate) async fn in_background<T: Send + 'static>(
    read: fn(&Path) -> io::Result<T>,
    path: &Path,
) -> io::Result<T> {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || read(&path)).await?
}

/// Returns `text` as UTF-8, without a byte order mark. PowerShell writes UTF-16 when output goes into a file.
pub(crate) fn as_utf8(mut text: Box<dyn Read>) -> io::Result<Box<dyn Read>> {
    let mut head = Vec::with_capacity(BOM_LEN_MAX);
    text.by_ref().take(BOM_LEN_MAX as u64).read_to_end(&mut head)?;
    // Without a byte order mark, detect UTF-16 from the first character. Valid input starts with ASCII, so
    // one of the first two bytes is zero, and its position gives the byte order.
    let unit: Option<fn([u8; 2]) -> u16> = match head[..] {
        [0xff, 0xfe, ..] | [1..=0xff, 0, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0xff, ..] => Some(u16::from_be_bytes),
        _ => None,
    };
    let marks: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    let mark = marks.iter().find(|mark| head.starts_with(mark)).map_or(0, |mark| mark.len());
    let whole = Cursor::new(head.split_off(mark)).chain(text);
    Ok(match unit {
        Some(unit) => Box::new(Utf16 { source: whole, unit, rest: Vec::new(), text: Cursor::default() }),
        None => Box::new(whole),
    })
}

/// Reads UTF-16 as UTF-8.
struct Utf16<R> {
    source: R,
    /// Converts two bytes to a code unit, in the byte order of the source.
    unit: fn([u8; 2]) -> u16,
    /// The bytes of an incomplete character at the end of the last chunk.
    rest: Vec<u8>,
    /// Decoded UTF-8 that is waiting to be read.
    text: Cursor<Vec<u8>>,
}

impl<R: Read> Utf16<R> {
    /// Decodes the next chunk. Returns false at the end of the input.
    fn decode(&mut self) -> io::Result<bool> {
        let read = self.source.by_ref().take(CHUNK_BYTES).read_to_end(&mut self.rest)?;
        let mut units: Vec<u16> =
            self.rest.chunks_exact(2).map(|pair| (self.unit)([pair[0], pair[1]])).collect();
        // Keep a trailing high surrogate until the rest of its pair has been read.
        if read > 0 && matches!(units.last(), Some(0xd800..=0xdbff)) {
            units.pop();
        }
        self.rest.drain(..2 * units.len());
        self.text = Cursor::new(String::from_utf16_lossy(&units).into_bytes());
        Ok(read > 0 || !units.is_empty())
    }
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.text.read(buffer)?;
            if read > 0 || buffer.is_empty() || !self.decode()? {
                return Ok(read);
            }
        }
    }
}
