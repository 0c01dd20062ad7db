//! Helpers for replacing a file atomically, and for opening a path without following a symlink or blocking on
//! a pipe.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// Resolves symlinks in `path`, and returns the file to replace. The file need not exist.
///
/// A file is replaced by renaming another file over it, which would also replace a device or a pipe. Anything
/// other than a regular file, including a directory, is therefore rejected with a reason.
pub(crate) fn file_at(path: &Path) -> Result<PathBuf, &'static str> {
    if path.file_name().is_none() {
        return Err("the path has no file name");
    }
    match path.metadata() {
        Ok(found) if found.is_dir() => Err("it is a directory"),
        Ok(found) if !found.is_file() => Err("it is not a regular file"),
        // If the metadata cannot be read, replacing the file fails later, with its own message.
        Ok(_) | Err(_) => Ok(path.canonicalize().unwrap_or_else(|_| path.to_owned())),
    }
}

/// Replaces a file atomically, so that a reader sees either the old or the new bytes. The file gets the
/// permissions `mode`, minus the umask. Returns the new file, which hasn't been synced to disk.
///
/// The bytes are written to a temporary file in the same directory. That file is always newly created, so a
/// symlink can't redirect the write.
pub(crate) fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<File> {
    let mut builder = tempfile::Builder::new();
    let prefix = temporary_prefix(path);
    builder.prefix(&prefix).suffix(".new");
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(mode));
    #[cfg(not(unix))]
    let _ = mode;
    let mut temporary = builder.tempfile_in(parent_dir(path))?;
    temporary.write_all(bytes)?;
    temporary.persist(path).map_err(|failed| failed.error)
}

/// Removes temporary files left behind by a crash during [`replace`]. The caller must ensure that no other
/// process is replacing the file at the same time.
pub(crate) fn remove_leftovers(path: &Path) -> io::Result<()> {
    let prefix = temporary_prefix(path);
    for entry in std::fs::read_dir(parent_dir(path))? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let rest = name.strip_prefix(prefix.to_string_lossy().as_ref());
        // Temporary names end in `RANDOM.new`. If `RANDOM` seems to contain a dot, the entry is the temporary
        // file of a longer name, such as `state.eu` instead of `state`, and must be kept.
        if rest.and_then(|rest| rest.strip_suffix(".new")).is_some_and(|random| !random.contains('.')) {
            std::fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn temporary_prefix(path: &Path) -> std::ffi::OsString {
    let mut prefix = std::ffi::OsString::from(".");
    prefix.push(path.file_name().unwrap_or_default());
    prefix.push(".");
    prefix
}

fn parent_dir(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Opens `path` with `options` only if it is a regular file. Doesn't follow a symlink or block on a pipe.
pub(crate) fn open_regular(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let other = || io::Error::other("it is not a regular file");
    // Opening a pipe for writing fails if it has no reader, which leaves no handle to inspect. To explain
    // such an error, look up the file type by path.
    let is_other = || path.symlink_metadata().is_ok_and(|found| !found.is_file() && !found.is_symlink());
    let file = open_itself(path, options).map_err(|error| if is_other() { other() } else { error })?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(other()) }
}

/// Opens `path` without following a symlink, because another user may have chosen the link's target.
pub(crate) fn open_itself(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    #[cfg(unix)]
    {
        use rustix::fs::OFlags;
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC).bits();
        std::os::unix::fs::OpenOptionsExt::custom_flags(options, flags.cast_signed());
    }
    match options.open(path) {
        Err(_) if path.is_symlink() => Err(io::Error::other("it is a symbolic link")),
        opened => opened,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_directories_and_empty_paths() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        std::fs::write(at("file"), "").unwrap();
        for free in ["file", "none yet", "no folder/file"] {
            assert_eq!(file_at(&at(free)).unwrap().file_name(), at(free).file_name());
        }
        let rejected = [
            (dir.path().to_owned(), "it is a directory"),
            (at(""), "it is a directory"),
            ("".into(), "the path has no file name"),
            (at(".."), "the path has no file name"),
        ];
        for (path, why) in rejected {
            assert_eq!(file_at(&path), Err(why), "{}", path.display());
        }
    }

    #[cfg(unix)]
    #[test]
    fn follows_symlinks_and_rejects_devices() {
        assert_eq!(file_at(Path::new("/dev/null")), Err("it is not a regular file"));
        let dir = tempfile::tempdir().unwrap();
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
        std::fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert_eq!(file_at(&link), Ok(file.canonicalize().unwrap()));
    }

    #[test]
    fn replaces_file_and_removes_temp_files() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        for text in ["one", "two"] {
            replace(&path, text.as_bytes(), 0o600).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
        }
        std::fs::write(dir.path().join(".file.crashed.new"), "half").unwrap();
        for other in ["other", ".file.eu.begun.new"] {
            std::fs::write(dir.path().join(other), "").unwrap();
        }
        remove_leftovers(&path).unwrap();
        let mut left: Vec<_> =
            std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, [".file.eu.begun.new", "file", "other"]);
    }

    #[cfg(unix)]
    #[test]
    fn open_rejects_symlinks_pipes_and_dirs() {
        let dir = tempfile::tempdir().unwrap();
        let (file, link, pipe) = (dir.path().join("file"), dir.path().join("link"), dir.path().join("pipe"));
        std::fs::write(&file, "").unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        let made = std::process::Command::new("mkfifo").arg(&pipe).status().unwrap();
        assert!(made.success());
        let open = |path: &Path, write: bool| {
            let opened = open_regular(path, OpenOptions::new().read(!write).write(write));
            opened.map(drop).map_err(|error| error.to_string())
        };
        for write in [false, true] {
            assert_eq!(open(&file, write), Ok(()));
            assert_eq!(open(&link, write), Err("it is a symbolic link".to_owned()));
            assert_eq!(open(&pipe, write), Err("it is not a regular file".to_owned()));
            assert_eq!(open(dir.path(), write), Err("it is not a regular file".to_owned()));
        }
    }
}
