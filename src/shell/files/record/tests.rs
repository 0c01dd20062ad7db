use std::cell::RefCell;
use std::rc::Rc;

use super::*;
use crate::input::recording::{Item, items};
use crate::observe::epoch::Ended;

fn job(raw: Capture) -> Job {
    let opened = Stamp::new(0, 1_795_380_222_300_000_000);
    Job {
        number: 7,
        opened,
        closed: opened.plus(Duration::from_millis(4)),
        ended: Ended::AllHeard,
        asked_statsz: false,
        interval: Duration::from_secs(2),
        raw,
        answers: Vec::new(),
    }
}

fn at(seconds: i64) -> Stamp {
    Stamp::new(seconds * 1_000_000_000, 0)
}

#[test]
fn poll_round_trips_as_one_json_line() {
    let mut raw = Capture::default();
    raw.connected_to = "s1".into();
    raw.replies = vec![b"{\"server\":{\"name\":\"s1\"},\r\n \"big\":12345678901234567890.10}".to_vec()];
    raw.replies.push(b"{\"server\":".to_vec());
    raw.replies.push(vec![0xff; 10_000]);
    raw.statsz = vec![b"{}".to_vec()];
    raw.events.push((at(1), "$SYS.SERVER.N1.SHUTDOWN".into(), b"{\"name\":\"s3\"}".to_vec()));
    raw.events.push((at(1), "$SYS.SERVER.N2.SHUTDOWN".into(), b"oops".to_vec()));
    let line = line(&job(raw)).unwrap();
    let text = std::str::from_utf8(&line).unwrap();
    assert_eq!(text.matches('\n').count(), 1);
    assert!(text.ends_with("}\n"), "{text}");
    assert!(text.contains("\"big\":12345678901234567890.10"), "numbers stay as they were sent");
    assert!(text.contains("\"unreadable\":[\"{\\\"server\\\":\",\""), "{text}");
    assert!(line.len() < 3 * UNREADABLE_BYTES_MAX + 1_000, "an unreadable reply is cut");
    let read: Vec<_> = items(&line, 1).map(Result::unwrap).collect();
    let [Item::Epoch(epoch)] = &read[..] else { panic!("{read:?}") };
    assert_eq!((epoch.v, epoch.epoch, epoch.elapsed_ms, epoch.interval_ms), (1, 7, 4, Some(2_000)));
    assert_eq!((&*epoch.opened, epoch.ended), ("2026-11-22T20:43:42.300Z", Some(Ended::AllHeard)));
    assert_eq!((epoch.replies.len(), epoch.statsz.is_none(), epoch.events.len()), (1, true, 1));
    assert_eq!(epoch.connected_to.as_deref(), Some("s1"));
    assert_eq!(epoch.own_statsz.len(), 1, "nobody else was asked");
}

/// A fake disk: the bytes written so far, and the remaining free space.
#[derive(Clone, Debug, Default)]
struct Disk(Rc<RefCell<(Vec<u8>, usize)>>);

impl Disk {
    fn with_room(room: usize) -> Self {
        Self(Rc::new(RefCell::new((Vec::new(), room))))
    }

    fn text(&self) -> String {
        String::from_utf8(self.0.borrow().0.clone()).unwrap()
    }

    fn writer(&self) -> LineWriter<Self, impl FnMut() -> io::Result<OpenFile<Self>> + use<>> {
        let disk = self.clone();
        let mut writer = LineWriter::new(None, move || {
            let has_partial_line = disk.0.borrow().0.last().is_some_and(|last| *last != b'\n');
            Ok(OpenFile { file: disk.clone(), has_partial_line })
        });
        std::assert_matches!(writer.write(b"{1}\n", at(0)), WriteResult::Written);
        writer
    }
}

impl Write for Disk {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (written, room) = &mut *self.0.borrow_mut();
        let taken = bytes.len().min(*room);
        if taken == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        *room -= taken;
        written.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The failed write is reported once, and the next line is not appended to the incomplete one.
#[test]
fn recording_resumes_after_full_disk() {
    let disk = Disk::with_room(6);
    let mut writer = disk.writer();
    std::assert_matches!(writer.write(b"{22}\n", at(1)), WriteResult::Failed(_));
    assert_eq!(disk.text(), "{1}\n{2");
    std::assert_matches!(writer.write(b"{3}\n", at(2)), WriteResult::Skipped, "a pause");
    std::assert_matches!(
        writer.write(b"{4}\n", at(61)),
        WriteResult::Skipped,
        "tried again, and told already"
    );
    disk.0.borrow_mut().1 = 1_000;
    std::assert_matches!(writer.write(b"{5}\n", at(62)), WriteResult::Skipped, "the pause starts anew");
    std::assert_matches!(writer.write(b"{6}\n", at(121)), WriteResult::Resumed);
    std::assert_matches!(writer.write(b"{7}\n", at(122)), WriteResult::Written);
    assert_eq!(disk.text(), "{1}\n{2\n{6}\n{7}\n");
}

#[tokio::test]
async fn recording_starts_new_line_after_truncated_line() {
    let home = tempfile::tempdir().unwrap();
    let path = home.path().join("r.ndjson");
    std::fs::write(&path, "{\"v\":1,\"epoch\":1,\"repl").unwrap();
    for number in [2, 3] {
        let mut recorder = Recorder::open(&path, Duration::from_secs(2), Rotation::default()).unwrap();
        let gathered = crate::observe::epoch::Epoch::open(plan(number), at(0)).close(at(1), Ended::Deadline);
        recorder.record(&gathered, Capture::default());
        recorder.finish(Duration::from_secs(10)).await;
    }
    let text = std::fs::read(&path).unwrap();
    let read: Vec<_> = items(&text, 1).collect();
    assert_eq!(read.len(), 3);
    assert_eq!(read[0].as_ref().unwrap_err().line, 1);
    std::assert_matches!(&read[2], Ok(Item::Epoch(epoch)) if epoch.epoch == 3);
}

#[test]
fn unwritable_path_fails_with_hint() {
    let failure =
        Recorder::open(Path::new("/nowhere/at/all.ndjson"), Duration::from_secs(2), Rotation::default())
            .expect_err("a failure");
    assert_eq!(failure.kind(), FailureKind::Io);
    assert!(failure.to_string().contains("/nowhere/at/all.ndjson"), "{failure}");
    assert!(failure.hint().contains("--record"));
}

fn plan(number: u64) -> crate::observe::epoch::Plan {
    crate::observe::epoch::Plan {
        number,
        expected: Default::default(),
        learning: true,
        ask_statsz: false,
        statsz_domains: Vec::new(),
        patience: Duration::from_secs(1),
        settle: Duration::ZERO,
    }
}
