//! Sets the program's version string: the package version, and the commit if it is known.
//!
//! The commit comes from `METAWATCH_COMMIT`, else from the file that `cargo package` writes, else, in a
//! release build, from the working tree. It is read again only when a source changes, so a commit alone
//! rebuilds nothing. A debug build ignores the working tree.

#![allow(clippy::disallowed_macros, reason = "this is how a build script speaks")]

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

/// How many digits of the commit are shown.
const DIGITS: usize = 10;
/// The source paths whose changes make a release build read the commit again.
const SOURCES: [&str; 4] = ["src", "docs", "Cargo.toml", "Cargo.lock"];
/// The directories in `examples` that are embedded in the binary.
const SHIPPED: [&str; 3] = ["deploy", "consumers", "republish"];

fn main() {
    println!("cargo:rerun-if-env-changed=METAWATCH_COMMIT");
    println!("cargo:rerun-if-changed=src/build.rs");
    let root = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default());
    let given = env::var("METAWATCH_COMMIT").ok().and_then(|text| commit_in(&text));
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let commit =
        given.or_else(|| packaged(&root)).or_else(|| is_release.then(|| checked_out(&root)).flatten());
    let version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    match commit {
        Some(commit) => println!("cargo:rustc-env=METAWATCH_VERSION={version} ({commit})"),
        None => println!("cargo:rustc-env=METAWATCH_VERSION={version}"),
    }
}

/// Returns the commit that `cargo package` recorded.
fn packaged(root: &Path) -> Option<String> {
    let text = read(&root.join(".cargo_vcs_info.json"))?;
    commit_in(text.split("\"sha1\"").nth(1)?.split('"').nth(1)?)
}

/// Returns the commit of the working tree. It is read from the files of git, because git may be missing or
/// may not trust the owner of the directory.
fn checked_out(root: &Path) -> Option<String> {
    let shipped = SHIPPED.map(|dir| Path::new("examples").join(dir));
    for source in SOURCES.map(PathBuf::from).into_iter().chain(shipped) {
        println!("cargo:rerun-if-changed={}", source.display());
    }
    let git = root.join(".git");
    let dir = if git.is_file() {
        // In a linked git worktree, `.git` is a file that points to the real directory.
        root.join(read(&git)?.strip_prefix("gitdir:")?.trim())
    } else {
        git
    };
    let head = read(&dir.join("HEAD"))?;
    let Some(name) = head.trim().strip_prefix("ref: ") else { return commit_in(&head) };
    let common = read(&dir.join("commondir")).map_or_else(|| dir.clone(), |path| dir.join(path.trim()));
    let loose = read(&dir.join(name)).or_else(|| read(&common.join(name)));
    let packed = || {
        let packed = read(&common.join("packed-refs"))?;
        packed.lines().find_map(|line| line.strip_suffix(name)?.strip_suffix(' ')).map(str::to_owned)
    };
    commit_in(&loose.or_else(packed)?)
}

fn read(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

/// Returns the abbreviated commit hash, or `None` if `text` is not a hash.
fn commit_in(text: &str) -> Option<String> {
    let text = text.trim();
    let is_commit = text.len() >= DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_commit.then(|| text.chars().take(DIGITS).collect())
}
