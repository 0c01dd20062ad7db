//! A disk that can be made to hang or fail.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// An ext4 file system on a loop device.
pub struct Disk {
    at: PathBuf,
    frozen: bool,
}

impl Disk {
    /// Creates a disk of 16 MiB; `None` if this user is not allowed to.
    pub fn new(dir: &Path) -> Option<Self> {
        Self::with_size(dir, 16 << 20)
    }

    pub fn with_size(dir: &Path, bytes: u64) -> Option<Self> {
        let (image, at) = (dir.join("disk.img"), dir.join("disk"));
        std::fs::File::create(&image).and_then(|file| file.set_len(bytes)).ok()?;
        std::fs::create_dir(&at).ok()?;
        let run = |words: &[&str]| {
            let done = Command::new(words[0]).args(&words[1..]).output();
            done.is_ok_and(|done| done.status.success())
        };
        let (image, place) = (image.to_str()?, at.to_str()?);
        if run(&["mkfs.ext4", "-q", image]) && run(&["mount", "-o", "loop", image, place]) {
            let mut disk = Self { at, frozen: false };
            if disk.set_frozen(true) && disk.set_frozen(false) {
                return Some(disk);
            }
        }
        None
    }

    /// Returns the mount point.
    pub fn dir(&self) -> &Path {
        &self.at
    }

    /// Freezes or unfreezes the file system, and returns whether that succeeded.
    pub fn set_frozen(&mut self, frozen: bool) -> bool {
        let flag = if frozen { "--freeze" } else { "--unfreeze" };
        let done = Command::new("fsfreeze").arg(flag).arg(&self.at).status();
        self.frozen = frozen;
        done.is_ok_and(|done| done.success())
    }

    /// Unfreezes the file system if it is frozen.
    pub fn thaw(&mut self) {
        if self.frozen {
            self.set_frozen(false);
        }
    }

    /// Makes the file system read-only, as ext4 does after a disk error.
    #[allow(dead_code, reason = "only benchmarks use it")]
    pub fn abort(&self) -> io::Result<()> {
        succeeds(Command::new("mount").args(["-o", "remount,abort"]).arg(&self.at))
    }

    /// Unmounts and mounts the file system, which makes it writable again.
    #[allow(dead_code, reason = "only benchmarks use it")]
    pub fn mount_again(&self) -> io::Result<()> {
        succeeds(Command::new("umount").arg(&self.at))?;
        succeeds(Command::new("mount").args(["-o", "loop"]).arg(self.at.with_extension("img")).arg(&self.at))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.thaw();
        // Retry, because an exiting process may still have a file open on the disk.
        for _ in 0..50 {
            if Command::new("umount").arg(&self.at).output().is_ok_and(|done| done.status.success()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Runs a command, and fails unless it exits with 0.
pub fn succeeds(command: &mut Command) -> io::Result<()> {
    if command.status()?.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!("{command:?} has failed")))
    }
}
