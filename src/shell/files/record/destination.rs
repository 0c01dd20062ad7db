//! The destination of a recording: a file with an optional size limit, a pipe, or an inherited file
//! descriptor such as stdout.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use super::OpenFile;
use crate::shell::atomic_file::open_itself;

#[derive(Debug)]
pub(super) struct Destination {
    file: File,
    path: PathBuf,
    /// The total size limit, of which the current file and `FILE.1` each get half.
    max_bytes: Option<u64>,
}

impl Destination {
    pub(super) fn open(path: &Path, max_bytes: Option<u64>) -> io::Result<OpenFile<Self>> {
        let stream = inherited_stream(path).transpose()?;
        let is_stream = stream.is_some();
        let mut file = stream.map_or_else(|| append_to(path), Ok)?;
        let metadata = file.metadata()?;
        let is_file = metadata.is_file() && !is_stream;
        if max_bytes.is_some() && !is_file {
            return Err(io::Error::other("--record-max-size needs a regular file"));
        }
        let mut last = *b"\n";
        if is_file && metadata.len() > 0 {
            file.seek(SeekFrom::End(-1))?;
            file.read_exact(&mut last)?;
        }
        Ok(OpenFile {
            file: Self { file, path: path.to_owned(), max_bytes },
            has_partial_line: last != *b"\n",
        })
    }

    fn make_room(&mut self, bytes: u64) -> io::Result<()> {
        let Some(half) = self.max_bytes.map(|max| max / 2) else { return Ok(()) };
        if bytes > half {
            return Err(io::Error::other(format!(
                "one poll needs {bytes} bytes, which is more than half of --record-max-size"
            )));
        }
        if self.file.metadata()?.len() + bytes > half {
            match std::fs::rename(&self.path, self.path.with_added_extension("1")) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                Ok(()) | Err(_) => self.file = append_to(&self.path)?,
            }
        }
        Ok(())
    }
}

impl Write for Destination {
    /// Rotates the file first if necessary, so that a line is never split between two files.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.make_room(line.len() as u64)?;
        self.file.write_all(line).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).append(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let file = open_itself(path, &mut options)?;
    // Switch to blocking writes. The writer thread can afford to wait for a full pipe, whereas a failed write
    // would leave half a line.
    #[cfg(unix)]
    rustix::fs::fcntl_setfl(&file, rustix::fs::OFlags::APPEND)?;
    Ok(file)
}

/// Opens an inherited file descriptor such as `/dev/stdout`. The path is a symlink, but is safe to follow
/// because no other user controls its target.
#[cfg(unix)]
fn inherited_stream(path: &Path) -> Option<io::Result<File>> {
    use std::os::fd::AsFd;
    let number: u32 = match path.to_str()? {
        "/dev/stdout" => 1,
        "/dev/stderr" => 2,
        other => {
            other.strip_prefix("/dev/fd/").or_else(|| other.strip_prefix("/proc/self/fd/"))?.parse().ok()?
        }
    };
    // Under systemd, stdout and stderr are sockets, which cannot be opened by path.
    Some(match number {
        1 => io::stdout().as_fd().try_clone_to_owned().map(File::from),
        2 => io::stderr().as_fd().try_clone_to_owned().map(File::from),
        _ => OpenOptions::new().append(true).open(path),
    })
}

#[cfg(not(unix))]
fn inherited_stream(_: &Path) -> Option<io::Result<File>> {
    None
}
