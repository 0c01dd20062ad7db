//! Tests the release artifacts. The binaries from both archives and from the container image must each report
//! a real crash to an HTTPS receiver. The binary for the other architecture runs under qemu-user.

use std::env::consts::ARCH;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::forward::https;
use crate::cluster::LONG;
use crate::fixtures::three;
use crate::support::skipped;

/// The largest allowed size of the complete image, in bytes.
const IMAGE_MAX: u64 = 20_000_000;
const CERTIFICATES: &str = "etc/ssl/certs/ca-certificates.crt";

/// Returns the directory of release artifacts. `profile` is either its path, or a Cargo profile to build them
/// with.
fn release(profile: &str) -> PathBuf {
    if profile.contains('/') {
        return fs::canonicalize(profile).unwrap();
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let built = Command::new(root.join(".ci/release")).arg(profile).status().unwrap();
    assert!(built.success(), "{built}");
    root.join("target/publish")
}

#[track_caller]
fn done(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

/// A buildah image store in this directory.
struct Store<'a>(&'a Path);

impl Store<'_> {
    fn command(&self) -> Command {
        let mut buildah = Command::new("buildah");
        buildah.arg("--root").arg(self.0.join("root")).arg("--runroot").arg(self.0.join("run"));
        buildah.args(["--storage-driver", "vfs"]).env("BUILDAH_ISOLATION", "chroot");
        buildah.current_dir(env!("CARGO_MANIFEST_DIR"));
        buildah
    }

    #[track_caller]
    fn done<S: AsRef<OsStr>>(&self, arguments: impl IntoIterator<Item = S>) -> String {
        done(self.command().args(arguments))
    }
}

#[tokio::test]
async fn release_artifacts_are_complete_and_detect_server_crash() {
    let Ok(profile) = std::env::var("METAWATCH_TEST_IMAGE") else {
        return skipped("the image, because METAWATCH_TEST_IMAGE names no profile (dist) and no release");
    };
    let (release, home) = (release(&profile), tempfile::tempdir().unwrap());
    let name_for = |arch: &str| format!("metawatch-{}-{arch}-unknown-linux-musl", env!("CARGO_PKG_VERSION"));
    let summed = done(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(&release));
    assert_eq!(summed.lines().count() + 1, fs::read_dir(&release).unwrap().count());
    let mut sizes = Vec::new();
    for (arch, platform) in [("x86_64", "amd64"), ("aarch64", "arm64")] {
        let name = name_for(arch);
        done(Command::new("tar").arg("xf").arg(release.join(format!("{name}.tar.gz"))).current_dir(&home));
        let files = home.path().join(&name);
        check_docs_and_licences(&files, &release.join(format!("{name}.cdx.json")));

        let (program, own) = (files.join("metawatch"), home.path().join(format!("{arch}.pem")));
        let unpacked = || {
            let mut command =
                Command::new(if arch == ARCH { program.clone() } else { format!("qemu-{arch}").into() });
            command.args((arch != ARCH).then_some(&program));
            command.env_clear().env("SSL_CERT_FILE", &own).env("METAWATCH_STATE", "none").current_dir(&home);
            command
        };
        check_crash_notification(unpacked, |certificate| fs::write(&own, certificate).unwrap()).await;

        let image = home.path().join(format!("{arch}.tar"));
        fs::copy(release.join(format!("{name}.image.tar.gz")), image.with_extension("tar.gz")).unwrap();
        done(Command::new("gunzip").arg(image.with_extension("tar.gz")));
        sizes.push(fs::metadata(&image).unwrap().len());
        check_image(&image, platform);
    }

    let (store, image) = (Store(home.path()), home.path().join(format!("{ARCH}.tar")));
    let container = store.done(["from", "--quiet", &format!("docker-archive:{}", image.display())]);
    let bundle = PathBuf::from(store.done(["mount", &container])).join(CERTIFICATES);
    assert!(!bundle.exists(), "it would hide the list in the program");
    fs::create_dir_all(bundle.parent().unwrap()).unwrap();
    let contained = || {
        let mut command = store.command();
        command.args(["run", &container, "--", "/metawatch"]);
        command
    };
    let status =
        check_crash_notification(contained, |certificate| fs::write(&bundle, certificate).unwrap()).await;
    let uid = status.lines().find(|line| line.starts_with("Uid:")).unwrap_or_default();
    assert!(uid.contains("65532") && status.contains("Name:\tmetawatch"), "{status}");
    // Check the size last, so that an oversized image doesn't hide other failures.
    assert!(profile == "dev" || sizes.iter().all(|size| *size < IMAGE_MAX), "{sizes:?}");
}

/// Checks the image's tag and architecture.
fn check_image(archive: &Path, platform: &str) {
    let read = |file: &str| -> Value {
        serde_json::from_str(&done(Command::new("tar").arg("xOf").arg(archive).arg(file))).unwrap()
    };
    let manifest = &read("manifest.json")[0];
    let tag = format!("docker.io/library/metawatch:{}", env!("CARGO_PKG_VERSION"));
    assert_eq!(manifest["RepoTags"], serde_json::json!([tag]));
    assert_eq!(read(manifest["Config"].as_str().unwrap())["architecture"], platform);
}

/// Checks that the archive has the man page, the shell completions and a licence for each crate in the SBOM.
fn check_docs_and_licences(files: &Path, sbom: &Path) {
    let shared =
        ["man/man1/metawatch.1", "bash-completion/completions/metawatch", "zsh/site-functions/_metawatch"];
    for file in shared {
        assert!(fs::read_to_string(files.join("share").join(file)).unwrap().contains("stop"), "{file}");
    }
    let licences = fs::read_to_string(files.join("THIRD-PARTY-LICENSES.txt")).unwrap();
    let text = fs::read_to_string(sbom).unwrap();
    let sbom: Value = serde_json::from_str(&text).unwrap();
    let named = |it: &Value| format!("{} {}", it["name"].as_str().unwrap(), it["version"].as_str().unwrap());
    let crates: Vec<String> = sbom["components"].as_array().unwrap().iter().map(named).collect();
    let unlicensed: Vec<_> =
        crates.iter().filter(|name| !licences.contains(&format!("  {name}\n"))).collect();
    assert!(
        crates.iter().any(|name| name.starts_with("async-nats")) && unlicensed.is_empty(),
        "{unlicensed:?}"
    );
    assert!(!text.contains(env!("CARGO_MANIFEST_DIR")) && !text.contains("proptest"));
}

/// Runs `program` as a watcher and a forwarder, kills a server, and expects a notification. The receiver's
/// certificate must be rejected until `trust` installs it. Returns the watcher's `/proc` status.
async fn check_crash_notification(program: impl Fn() -> Command, trust: impl FnOnce(&str)) -> String {
    let (mut cluster, (receiver, address, certificate)) = (three().await, https().await);
    let (urls, hook) = (cluster.urls(), format!("https://{address}/"));
    let run = |words: &[&str]| {
        let mut command = program();
        command.args(words).args([
            "--no-context",
            "--server",
            &urls,
            "--user",
            "admin",
            "--password",
            "admin",
        ]);
        command
    };
    let output = async |words: &[&str]| tokio::process::Command::from(run(words)).output().await.unwrap();
    let start = |words: &[&str]| Running(run(words).stderr(Stdio::null()).spawn().unwrap());
    done(&mut run(&["check"]));
    let Output { status, stderr, .. } = output(&["forward", "--test", "--webhook", &hook]).await;
    assert!(!status.success() && String::from_utf8_lossy(&stderr).contains("certificate"), "{stderr:?}");
    trust(&certificate);

    let (mut watcher, _forwarder) = (start(&["run"]), start(&["forward", "--webhook", &hook]));
    let sees = async {
        let listen = ["listen", "--heartbeats", "--for", "3s"];
        while !String::from_utf8_lossy(&output(&listen).await.stdout).contains("3 of 3 peers online") {
            sleep(Duration::from_millis(200)).await;
        }
    };
    timeout(LONG, sees).await.expect("a heartbeat");
    cluster.kill(&cluster.follower("").await.unwrap()).unwrap();
    assert_eq!(receiver.sent(1).await[0].1["check"], "META_001");
    let status = fs::read_to_string(format!("/proc/{}/status", watcher.innermost())).unwrap();
    assert_eq!(watcher.stop(), Some(0), "it ends in an orderly way");
    status
}

/// A child process that is stopped on drop.
struct Running(Child);

impl Running {
    /// Returns the process ID of metawatch itself, which is the innermost descendant of wrappers such as
    /// buildah.
    fn innermost(&self) -> u32 {
        std::iter::successors(Some(self.0.id()), |parent| children(*parent).first().copied()).last().unwrap()
    }

    fn stop(&mut self) -> Option<i32> {
        if self.0.try_wait().unwrap().is_none() {
            Command::new("kill").arg(self.innermost().to_string()).status().unwrap();
        }
        self.0.wait().unwrap().code()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Returns the child processes of all threads of `parent`.
fn children(parent: u32) -> Vec<u32> {
    let threads = fs::read_dir(format!("/proc/{parent}/task")).into_iter().flatten().flatten();
    let started = threads.filter_map(|thread| fs::read_to_string(thread.path().join("children")).ok());
    let all: Vec<String> = started.collect();
    all.iter().flat_map(|text| text.split_whitespace()).filter_map(|id| id.parse().ok()).collect()
}
