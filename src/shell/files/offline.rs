//! Looks at stored data: recordings, captures and bare replies, from a file or from stdin.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::pipeline::Settings;
use crate::recording::{self, BadLines, Player, RecordedEpoch, RecordedEpochs, interval};
use crate::shell::failure::{Failure, FailureKind};
use crate::shell::files::unpack::{self, as_utf8, unpack};
use crate::shell::one_shot::Observation;

/// The largest file that is read as a whole, in bytes. `replay` reads larger ones.
const BYTES_MAX: u64 = 1 << 30;

/// Runs everything in `path` through the pipeline. What cannot be read is reported to `complain`.
pub fn observe(
    path: &Path,
    settings: Settings,
    complain: &mut dyn FnMut(&str),
) -> Result<Observation, Failure> {
    let name = shown(path);
    let text = read_whole(path)?;
    let (epochs, _) = epochs_in(&text, &name, complain);
    let mut player = Player::new(settings, interval(&epochs), wall_ns());
    let mut last = None;
    for epoch in &epochs {
        last = Some(player.play(epoch));
    }
    let step = last.ok_or_else(|| nothing_readable(&name))?;
    let epochs = u32::try_from(player.epochs()).unwrap_or(u32::MAX);
    Ok(Observation { step, alerts: player.pipeline().alert_table().clone(), epochs })
}

/// Returns the epochs in a whole file, and how many lines of it cannot be read.
pub(in crate::shell) fn epochs_in<'a>(
    text: &'a [u8],
    name: &str,
    complain: &mut dyn FnMut(&str),
) -> (Vec<RecordedEpoch<'a>>, u64) {
    let mut epochs = RecordedEpochs::default();
    let mut bad_lines = BadLines::default();
    for item in recording::items(text, 1) {
        match item {
            Ok(item) => epochs.add(item),
            Err(bad) => bad_lines.tell(&format!("{name}, {bad}"), complain),
        }
    }
    bad_lines.end(name, complain);
    (epochs.into_vec(), bad_lines.count)
}

/// Returns the failure for a file without an epoch.
pub(in crate::shell) fn nothing_readable(name: &str) -> Failure {
    Failure::new(
        FailureKind::Input,
        format!("{name} contains no epoch and no reply that can be read"),
        "give a recording of `metawatch run --record`, or replies to $SYS.REQ.SERVER.PING.JSZ, one JSON object each",
    )
}

/// Returns the name of a path for messages.
pub(in crate::shell) fn shown(path: &Path) -> String {
    if path == Path::new("-") { "stdin".to_owned() } else { path.display().to_string() }
}

/// Opens a file, or stdin for `-`. Gzip is unpacked while it is read, and the text is always UTF-8.
pub(in crate::shell) fn open(path: &Path) -> Result<Box<dyn Read>, Failure> {
    let file: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(path).map_err(|error| unreadable(path, &error))?)
    };
    let text = unpack(file, &shown(path))?;
    as_utf8(text).map_err(|error| unreadable(path, &error))
}

/// Returns the failure for a file that cannot be read.
pub(in crate::shell) fn unreadable(path: &Path, error: &io::Error) -> Failure {
    unpack::unreadable(&shown(path), error)
}

fn read_whole(path: &Path) -> Result<Vec<u8>, Failure> {
    read_rest(path, open(path)?, Vec::new())
}

/// Reads the rest of a file that begins with `text`. Returns the whole text.
pub(in crate::shell) fn read_rest(
    path: &Path,
    rest: impl Read,
    mut text: Vec<u8>,
) -> Result<Vec<u8>, Failure> {
    rest.take(BYTES_MAX + 1).read_to_end(&mut text).map_err(|error| unreadable(path, &error))?;
    if text.len() as u64 > BYTES_MAX {
        return Err(Failure::new(
            FailureKind::Input,
            format!("{} is larger than 1 GiB", shown(path)),
            "give only its last part; a recording of any size can be read with `metawatch replay`",
        ));
    }
    Ok(text)
}

/// Returns the current time, for replies without a time.
#[expect(
    clippy::disallowed_methods,
    reason = "the shell may read the clock; replies without any time are seen now"
)]
pub(in crate::shell) fn wall_ns() -> i64 {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_1970.as_nanos()).unwrap_or(i64::MAX)
}
