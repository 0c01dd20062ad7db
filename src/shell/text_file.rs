//! Reads user-supplied text files, which may be encoded in UTF-8, or in UTF-16 with a byte order mark.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;

/// The maximum size of a credentials, context or PEM file. A bundle of all public CA certificates is about
/// 250 kB.
const MIB_MAX: u64 = 4;

/// Returns the content of a small file. UTF-16 is converted to UTF-8, and other bytes stay as they are.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if File::open(path)?.take((MIB_MAX << 20) + 1).read_to_end(&mut bytes)? as u64 > MIB_MAX << 20 {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("it is larger than the limit of {MIB_MAX} MiB"),
        ));
    }
    let mut text = Vec::new();
    as_utf8(bytes.as_slice()).read_to_end(&mut text)?;
    Ok(text)
}

/// Returns the text of a small file.
pub(crate) fn read_to_string(path: &Path) -> io::Result<String> {
    let invalid = |why| io::Error::new(ErrorKind::InvalidData, why);
    match String::from_utf8(read(path)?) {
        Ok(text) if text.contains('\0') => {
            Err(invalid("it has NUL characters, as in UTF-16 without a byte order mark"))
        }
        Ok(text) => Ok(text),
        Err(_) => Err(invalid("its encoding is neither UTF-8 nor UTF-16")),
    }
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
/// Invalid UTF-8 is passed on as it is, for the caller to report.
pub(crate) fn as_utf8(text: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        as_utf8(bytes).read_to_end(&mut text).map(|_| text)
    }

    /// A recording can begin with zeros, for example after `logrotate` has truncated it.
    #[test]
    fn bytes_other_than_utf16_are_unchanged() {
        for bytes in [&b""[..], b"{", b"\xe9t\xe9", b"\0\0\0{}"] {
            assert_eq!(decoded(bytes).unwrap(), bytes);
            assert_eq!(decoded(&[b"\xef\xbb\xbf", bytes].concat()).unwrap(), bytes);
        }
    }

    #[test]
    fn utf16_needs_byte_order_mark() {
        // This is longer than the decoder's buffer, so some surrogate pairs are split between two reads.
        let long = "{é𝄞 ".repeat(5_000);
        for unit in [u16::to_le_bytes, u16::to_be_bytes] {
            let encoded = |text: &str| text.encode_utf16().flat_map(unit).collect::<Vec<u8>>();
            for text in ["", "{", &long] {
                assert_eq!(decoded(&encoded(&format!("\u{feff}{text}"))).unwrap(), text.as_bytes());
            }
            assert_eq!(decoded(&encoded("{}")).unwrap(), encoded("{}"));
        }
    }

    /// `replay -` must process the lines in a pipe without waiting for more.
    #[test]
    fn available_text_is_returned_before_input_ends() {
        struct Blocked;
        impl Read for Blocked {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(ErrorKind::WouldBlock.into())
            }
        }
        for line in [&b"{}\n"[..], b"\xef\xbb\xbf{}\n", b"\xff\xfe{\0}\0\n\0"] {
            let mut text = Vec::new();
            let error = as_utf8(line.chain(Blocked)).read_to_end(&mut text).unwrap_err();
            assert_eq!((text.as_slice(), error.kind()), (&b"{}\n"[..], ErrorKind::WouldBlock));
        }
    }
}
