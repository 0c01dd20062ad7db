//! Opens input files, unpacking gzip and decoding UTF-16 on the fly. For other compression formats, the error
//! names the command that unpacks them.

mod archive;

use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read, Take};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;

use crate::base::failure::{Failure, FailureKind};
use crate::input::reader::{Content, unreadable};
use crate::shell::text_file::as_utf8;

/// How many bytes at the beginning identify the format.
const MAGIC_BYTES: usize = 6;
/// The first bytes of gzip (RFC 1952).
const GZIP: &[u8] = b"\x1f\x8b";
/// The first bytes of a zip archive, and of an empty one.
const ZIP: [&[u8]; 2] = [b"PK\x03\x04", b"PK\x05\x06"];
/// The first bytes of other formats, their names, and the commands that unpack them to stdout.
const UNSUPPORTED_FORMATS: [(&[u8], &str, &str); 6] = [
    (b"\x28\xb5\x2f\xfd", "zstd", "zstd -dc"),
    (b"\xfd7zXZ\0", "xz", "xz -dc"),
    (b"BZh", "bzip2", "bzip2 -dc"),
    (b"\x04\x22\x4d\x18", "lz4", "lz4 -dc"),
    (b"\xff\x06\0\0sN", "snappy", "snzip -dc"),
    (b"\x1f\x9d", "compress", "gzip -dc"),
];
/// The highest accepted compression ratio. Real recordings stay below 100.
const RATIO_MAX: u64 = 250;
/// Input that unpacks to at most this size is exempt from [`RATIO_MAX`].
const RATIO_EXEMPT_BYTES: u64 = 256 << 10;

/// Opens a file, or stdin for `-`. Also returns the name by which messages refer to it.
pub(crate) fn open(path: &Path) -> Result<(String, Content), Failure> {
    let is_stdin = path == Path::new("-");
    let name = if is_stdin { "stdin".to_owned() } else { path.display().to_string() };
    let failed = |error| unreadable(&name, &error);
    let mut packed: Box<dyn Read> =
        if is_stdin { Box::new(io::stdin().lock()) } else { Box::new(File::open(path).map_err(failed)?) };
    let mut head = Vec::with_capacity(MAGIC_BYTES);
    packed.by_ref().take(MAGIC_BYTES as u64).read_to_end(&mut head).map_err(failed)?;
    let other = UNSUPPORTED_FORMATS.iter().find(|(begin, _, _)| head.starts_with(begin));
    if let Some((_, what, command)) = other {
        return Err(Failure::new(
            FailureKind::Input,
            format!("{name} is compressed with {what}, but only gzip can be read directly"),
            format!("unpack it first: `{command} FILE | metawatch … -`"),
        ));
    }
    let is_gzip = head.starts_with(GZIP);
    let is_zip = ZIP.iter().any(|begin| head.starts_with(begin));
    let mut whole: Box<dyn Read> = Box::new(Cursor::new(head).chain(packed));
    if is_zip {
        return archive::replies(whole, &name).map(|replies| (name, Content::Replies(replies)));
    }
    if is_gzip {
        whole = Box::new(Gzip {
            decoder: MultiGzDecoder::new(BufReader::new(whole).take(u64::MAX)),
            unpacked: 0,
        });
    }
    Ok((name, Content::Text(Box::new(as_utf8(whole)))))
}

/// A gzip reader that enforces [`RATIO_MAX`], and mentions gzip in its errors because the decoder doesn't.
struct Gzip<R> {
    /// The `Take` limits nothing. It only counts the compressed bytes.
    decoder: MultiGzDecoder<Take<BufReader<R>>>,
    unpacked: u64,
}

impl<R: Read> Read for Gzip<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.decoder.read(buffer).map_err(|error| {
            let unreadable = [ErrorKind::InvalidData, ErrorKind::InvalidInput, ErrorKind::UnexpectedEof];
            if unreadable.contains(&error.kind()) {
                io::Error::new(
                    ErrorKind::InvalidData,
                    format!("its gzip data is damaged or incomplete ({error})"),
                )
            } else {
                error
            }
        })?;
        self.unpacked += read as u64;
        check_ratio(u64::MAX - self.decoder.get_ref().limit(), self.unpacked).map(|()| read)
    }
}

/// Rejects a decompression bomb.
fn check_ratio(packed: u64, unpacked: u64) -> io::Result<()> {
    if unpacked <= packed.saturating_mul(RATIO_MAX).max(RATIO_EXEMPT_BYTES) {
        return Ok(());
    }
    let why = format!("it unpacks to more than {RATIO_MAX} times its size, which is the limit");
    Err(io::Error::new(ErrorKind::FileTooLarge, why))
}
