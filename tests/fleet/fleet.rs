//! Simulates a fleet of servers with client connections to the system account of a real nats-server, which
//! respond to the watchers' requests.
//!
//! They use the NATS protocol directly, so that one write can send many replies. Ten megabytes go out in a
//! few milliseconds, as if from ten thousand servers at once.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use super::system::{Random, Shape, Simulated, servers};

/// The simulated latency and loss of replies.
#[derive(Clone, Debug, Default)]
pub struct Network {
    /// The range of response times. Each server has a fixed delay within it.
    pub delay: (Duration, Duration),
    /// How many replies per thousand are lost.
    pub loss_per_mille: u64,
}

/// How often each server publishes `STATSZ`. Real servers use these messages to count each other.
const HEARTBEAT: Duration = Duration::from_secs(60);
/// How often each connection's thread checks whether the fleet has been stopped.
const POLL: Duration = Duration::from_millis(200);
/// The maximum number of replies in one write.
const BATCH: usize = 2_500;

/// The data that all connections share.
struct Shared {
    servers: Vec<Simulated>,
    /// The index into `servers`, by server ID.
    index: BTreeMap<String, usize>,
    network: Network,
    delays: Vec<Duration>,
    seed: u64,
    sequence: AtomicU64,
    stop: AtomicBool,
}

/// The running fleet. It ends when this value is dropped.
pub struct Fleet {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Fleet {
    /// Opens `connections` connections to the real server at `address` (`host:port`), divides the simulated
    /// servers among them, and announces those servers.
    pub fn start(
        address: &str,
        credentials: (&str, &str),
        shape: &Shape,
        network: Network,
        connections: usize,
    ) -> io::Result<Self> {
        let servers = servers(shape);
        let index = servers.iter().enumerate().map(|(number, server)| (server.id.clone(), number)).collect();
        let mut random = Random::new(shape.seed ^ 1);
        let (least, most) = network.delay;
        let spread = most.saturating_sub(least).as_micros().max(1);
        let delays = servers
            .iter()
            .map(|_| {
                least + Duration::from_micros(u64::try_from(u128::from(random.next()) % spread).unwrap_or(0))
            })
            .collect();
        let shared = Arc::new(Shared {
            servers,
            index,
            network,
            delays,
            seed: shape.seed,
            sequence: AtomicU64::new(1),
            stop: AtomicBool::new(false),
        });
        let share = shared.servers.len().div_ceil(connections.max(1)).max(1);
        let mut threads = Vec::new();
        for first in (0..shared.servers.len()).step_by(share) {
            let range = first..(first + share).min(shared.servers.len());
            let line = Connection::connect(address, credentials, first == 0)?;
            let shared = Arc::clone(&shared);
            threads.push(std::thread::spawn(move || {
                // Ignore errors, which only mean that the real server or the simulated fleet has stopped.
                line.serve(&shared, range).ok();
            }));
        }
        Ok(Self { shared, threads })
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().ok();
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum RequestKind {
    Jsz,
    Statsz,
    Healthz,
}

struct Connection {
    reader: BufReader<TcpStream>,
    writer: Arc<Mutex<TcpStream>>,
}

impl Connection {
    fn connect(address: &str, credentials: (&str, &str), first: bool) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let mut writer = stream.try_clone()?;
        let mut reader = BufReader::with_capacity(1 << 16, stream);
        reader.read_line(&mut String::new())?;
        let (user, password) = credentials;
        let mut hello = format!(
            "CONNECT {{\"verbose\":false,\"pedantic\":false,\"echo\":false,\"user\":\"{user}\",\"pass\":\"{password}\",\"lang\":\"rust\",\"version\":\"1\",\"protocol\":1,\"name\":\"fleet\"}}\r\nSUB $SYS.REQ.SERVER.PING.JSZ 1\r\nSUB $SYS.REQ.SERVER.PING.STATSZ 2\r\nSUB $SYS.REQ.SERVER.PING 2\r\n"
        );
        if first {
            hello += "SUB $SYS.REQ.SERVER.*.JSZ 4\r\nSUB $SYS.REQ.SERVER.*.STATSZ 5\r\nSUB $SYS.REQ.SERVER.*.HEALTHZ 6\r\n";
        }
        hello += "PING\r\n";
        writer.write_all(hello.as_bytes())?;
        let mut output = String::new();
        while !output.starts_with("PONG") {
            output.clear();
            if reader.read_line(&mut output)? == 0 || output.starts_with("-ERR") {
                return Err(io::Error::other(format!("the server refuses the fleet: {output}")));
            }
        }
        reader.get_ref().set_read_timeout(Some(POLL))?;
        Ok(Self { reader, writer: Arc::new(Mutex::new(writer)) })
    }

    /// Responds for the servers in `range` until the connection closes or the fleet is stopped.
    fn serve(mut self, shared: &Arc<Shared>, range: std::ops::Range<usize>) -> io::Result<()> {
        let mut reported: Option<SystemTime> = None;
        let mut output = String::new();
        while !shared.stop.load(Ordering::Relaxed) {
            if reported.is_none_or(|reported| reported.elapsed().is_ok_and(|ago| ago >= HEARTBEAT)) {
                self.publish_heartbeats(shared, range.clone())?;
                reported = Some(SystemTime::now());
            }
            match self.reader.read_line(&mut output) {
                Ok(0) => return Ok(()),
                Ok(_) => {}
                // Retry after a read timeout. No data is lost, because `output` keeps the partial line.
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                    continue;
                }
                Err(error) => return Err(error),
            }
            let line = std::mem::take(&mut output);
            if line.starts_with("PING") {
                write(&self.writer, b"PONG\r\n")?;
            } else if let Some(message) = line.strip_prefix("MSG ") {
                self.receive(message, shared, &range)?;
            }
        }
        Ok(())
    }

    fn publish_heartbeats(&self, shared: &Shared, range: std::ops::Range<usize>) -> io::Result<()> {
        let mut out = Vec::new();
        for server in shared.servers[range].iter().filter(|server| server.alive) {
            let subject = format!("$SYS.SERVER.{}.STATSZ", server.id);
            publish(&mut out, &subject, |out| {
                server.write_statsz(out, shared.sequence.fetch_add(1, Ordering::Relaxed), now_ns());
            });
        }
        write(&self.writer, &out)
    }

    /// Reads the payload of a NATS `MSG`, and responds to the request. `line` has the arguments of the `MSG`:
    /// `<subject> <sid> [reply] <size>`.
    fn receive(
        &mut self,
        line: &str,
        shared: &Arc<Shared>,
        range: &std::ops::Range<usize>,
    ) -> io::Result<()> {
        let words: Vec<&str> = line.split_whitespace().collect();
        let size: usize = words.last().and_then(|size| size.parse().ok()).unwrap_or(0);
        let (mut left, mut payload) = (size + 2, Vec::new());
        while left > 0 {
            match self.reader.fill_buf() {
                Ok([]) => return Ok(()),
                Ok(read) => {
                    let taken = read.len().min(left);
                    payload.extend_from_slice(&read[..taken]);
                    self.reader.consume(taken);
                    left -= taken;
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
        let [subject, sid, reply, _] = words[..] else { return Ok(()) };
        let token = subject.split('.').nth(3).unwrap_or_default();
        let (kind, recipients) = match sid {
            "1" => (RequestKind::Jsz, range.clone()),
            "2" => (RequestKind::Statsz, range.clone()),
            _ => {
                let Some(one) = shared.index.get(token) else { return Ok(()) };
                let kind = match sid {
                    "4" => RequestKind::Jsz,
                    "5" => RequestKind::Statsz,
                    _ => RequestKind::Healthz,
                };
                (kind, *one..one + 1)
            }
        };
        let filter: serde_json::Value = serde_json::from_slice(&payload).unwrap_or_default();
        let domain = filter["domain"].as_str();
        let is_meant = |number: &usize| domain.is_none_or(|domain| domain == shared.servers[*number].domain);
        let respond = Responder {
            kind,
            recipients: recipients.filter(is_meant).collect(),
            reply: reply.to_owned(),
            shared: Arc::clone(shared),
            writer: Arc::clone(&self.writer),
        };
        if shared.network.delay.1.is_zero() {
            respond.respond(&respond.recipients)
        } else {
            std::thread::spawn(move || respond.respond_with_delays().ok());
            Ok(())
        }
    }
}

/// Sends the simulated servers' replies to one request.
struct Responder {
    kind: RequestKind,
    recipients: Vec<usize>,
    reply: String,
    shared: Arc<Shared>,
    writer: Arc<Mutex<TcpStream>>,
}

impl Responder {
    /// Sends each reply after its server's delay, rounded down to a millisecond.
    fn respond_with_delays(self) -> io::Result<()> {
        let mut steps: BTreeMap<u128, Vec<usize>> = BTreeMap::new();
        for number in self.recipients.iter().copied() {
            steps.entry(self.shared.delays[number].as_millis()).or_default().push(number);
        }
        let begun = SystemTime::now();
        for (at, numbers) in steps {
            let at = Duration::from_millis(u64::try_from(at).unwrap_or(u64::MAX));
            std::thread::sleep(at.saturating_sub(begun.elapsed().unwrap_or_default()));
            self.respond(&numbers)?;
        }
        Ok(())
    }

    fn respond(&self, numbers: &[usize]) -> io::Result<()> {
        let mut out = Vec::new();
        for batch in numbers.chunks(BATCH) {
            out.clear();
            for number in batch {
                let server = &self.shared.servers[*number];
                let sequence = self.shared.sequence.fetch_add(1, Ordering::Relaxed);
                let chance = Random::new(self.shared.seed ^ (sequence << 8)).next() % 1_000;
                if !server.alive || chance < self.shared.network.loss_per_mille {
                    continue;
                }
                publish(&mut out, &self.reply, |out| match self.kind {
                    RequestKind::Jsz => server.write_jsz(out, sequence, now_ns()),
                    RequestKind::Statsz => server.write_statsz(out, sequence, now_ns()),
                    RequestKind::Healthz => out.extend_from_slice(b"{\"status\":\"ok\"}"),
                });
            }
            write(&self.writer, &out)?;
        }
        Ok(())
    }
}

/// Writes `PUB <subject> <size>` and the payload.
fn publish(out: &mut Vec<u8>, subject: &str, payload: impl FnOnce(&mut Vec<u8>)) {
    /// The fixed width of the zero-padded size, which is filled in after the payload is written.
    const SIZE: usize = 8;
    out.extend_from_slice(b"PUB ");
    out.extend_from_slice(subject.as_bytes());
    out.extend_from_slice(b" 00000000\r\n");
    let start = out.len();
    payload(out);
    let size = format!("{:08}", out.len() - start);
    out[start - 2 - SIZE..start - 2].copy_from_slice(size.as_bytes());
    out.extend_from_slice(b"\r\n");
}

fn write(writer: &Mutex<TcpStream>, bytes: &[u8]) -> io::Result<()> {
    let mut writer = writer.lock().map_err(|_| io::Error::other("a thread of the fleet has panicked"))?;
    writer.write_all(bytes)
}

fn now_ns() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(now.as_nanos()).unwrap_or(u64::MAX)
}
