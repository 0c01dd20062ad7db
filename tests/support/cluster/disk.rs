//! A disk that can be made to hang.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// An ext4 file system on a loop device.
pub struct Disk {
    at: PathBuf,
    frozen: bool,
}

impl Disk {
    /// Creates the disk; `None` if this user is not allowed to.
    pub fn new(dir: &Path) -> Option<Self> {
        let (image, at) = (dir.join("disk.img"), dir.join("disk"));
        std::fs::File::create(&image).and_then(|file| file.set_len(16 << 20)).ok()?;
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
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.frozen {
            self.set_frozen(false);
        }
        // Retry, because an exiting process may still have a file open on the disk.
        for _ in 0..50 {
            if Command::new("umount").arg(&self.at).output().is_ok_and(|done| done.status.success()) {
                return;
            }
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}
