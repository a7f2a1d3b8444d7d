//! Plays conversations between clients and the broker, byte by byte.
//!
//! A conversation consists of lines. A client is a letter; its first packet opens its connection.
//!
//! ```text
//! a > FRAME       sends            a < FRAME      the next packet is this one
//! a closed        the server closes without another packet; the next packet of `a` opens a new
//!                 connection
//! a quiet         nothing arrives  a drops        closes the socket without DISCONNECT
//! a pings         and gets the answer before any other packet    wait 1500   milliseconds
//! a hello         CONNECT with a clean session, accepted
//! a stays         CONNECT with a persistent session, which is new; `a returns`: which exists
//! a subscribes 'FILTER' 1          granted
//! a publishes 'TOPIC' 1 "PAYLOAD"  up to the end of its flow
//! ```
//!
//! A frame is hexadecimal bytes, `'text'` with its two bytes of length, `"text"` without, and `L`
//! for the remaining length. `P` means no properties and `{…}` some, in 5.0; in 3.1.1 both mean
//! nothing. `V` is the protocol level. `@` in a text is a name that no other conversation has.
//!
//! In an expected frame, `?` is any byte, `*` anything up to the end, and `#x` two bytes that are
//! stored under that name; in a frame that is sent, `#x` inserts them. `5:` or `4:` in front of a
//! line limits it to one version.
#![allow(
    unreachable_pub,
    reason = "a part of the tests' program, like their support"
)]

use std::collections::HashMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use crate::support::Broker;

/// Time limit for packets that must arrive.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the test waits for packets that must not arrive.
const QUIET: Duration = Duration::from_millis(300);

/// Small limits, because conversations reach them.
pub const LIMITS: &str = "[limits]\nreceive_maximum = 8\n";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    V5,
    V311,
}

impl Version {
    fn level(self) -> u8 {
        match self {
            Version::V5 => 5,
            Version::V311 => 4,
        }
    }
}

/// A conversation, and the protocol versions in which it is played.
#[derive(Debug)]
pub struct Conversation {
    pub name: &'static str,
    pub versions: &'static [Version],
    pub script: &'static str,
}

impl Conversation {
    /// The lines of the script, in order.
    pub fn lines(&self) -> impl Iterator<Item = &'static str> {
        self.script
            .lines()
            .map(str::trim)
            .filter(|line| !line.is_empty())
    }
}

pub const BOTH: &[Version] = &[Version::V5, Version::V311];
pub const V5: &[Version] = &[Version::V5];
pub const V311: &[Version] = &[Version::V311];

/// Defines a test for each conversation, and a list of all.
macro_rules! conversations {
    ($($(#[$doc:meta])* $name:ident: $versions:ident, $script:literal;)+) => {
        $($(#[$doc])* #[test] fn $name() {
            let conversation = $crate::conformance::player::Conversation {
                name: stringify!($name),
                versions: $crate::conformance::player::$versions,
                script: $script,
            };
            $crate::conformance::player::play(&[$crate::conformance::player::broker().mqtt], &conversation);
        })+
        pub(crate) const ALL: &[&$crate::conformance::player::Conversation] = &[$(&$crate::conformance::player::Conversation {
            name: stringify!($name),
            versions: $crate::conformance::player::$versions,
            script: $script,
        }),+];
    };
}
pub(crate) use conversations;

/// The broker that the tests of this program share; it ends with its last user.
pub fn broker() -> Arc<Broker> {
    static SHARED: Mutex<Weak<Broker>> = Mutex::new(Weak::new());
    let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
    shared.upgrade().unwrap_or_else(|| {
        let broker = Arc::new(Broker::start(LIMITS));
        *shared = Arc::downgrade(&broker);
        broker
    })
}

/// A name that no other conversation uses.
pub fn unique(name: &str) -> String {
    static COUNT: AtomicUsize = AtomicUsize::new(0);
    format!("{name}-{}", COUNT.fetch_add(1, Ordering::Relaxed))
}

/// Plays it in each of its versions; client `a` uses the first port, the next client the next port,
/// and so on in turn.
pub fn play(ports: &[u16], conversation: &Conversation) {
    for version in conversation.versions {
        let mut stage = Stage::new(ports, *version, unique(conversation.name));
        stage.play(conversation, ..);
    }
}

pub struct Stage<'a> {
    ports: &'a [u16],
    version: Version,
    name: String,
    peers: HashMap<char, Peer>,
    kept: HashMap<String, [u8; 2]>,
}

impl<'a> Stage<'a> {
    pub fn new(ports: &'a [u16], version: Version, name: String) -> Self {
        Stage {
            ports,
            version,
            name,
            peers: HashMap::new(),
            kept: HashMap::new(),
        }
    }

    /// Plays a part of a conversation, by its lines.
    pub fn play(&mut self, conversation: &Conversation, part: impl RangeBounds<usize>) {
        for (at, line) in conversation.lines().enumerate() {
            if part.contains(&at) {
                let place = format!(
                    "{} ({:?}), line {at}: {line}",
                    conversation.name, self.version
                );
                self.line(line, &place);
            }
        }
    }

    /// Plays lines, each of which must succeed.
    pub fn plays(&mut self, lines: &str) {
        for line in lines.lines() {
            self.line(line.trim(), line);
        }
    }

    /// The same for lines of one client.
    pub fn plays_as(&mut self, client: char, lines: &str) {
        for line in lines.lines() {
            let line = format!("{client} {}", line.trim());
            self.line(&line, &line);
        }
    }

    fn line(&mut self, line: &str, place: &str) {
        let line = match line.split_once(": ") {
            Some(("5", rest)) if self.version == Version::V5 => rest,
            Some(("4", rest)) if self.version == Version::V311 => rest,
            Some(("5" | "4", _)) => return,
            _ => line,
        };
        if line.is_empty() {
            return;
        }
        if let Some(milliseconds) = line.strip_prefix("wait ") {
            std::thread::sleep(Duration::from_millis(milliseconds.parse().expect(place)));
            return;
        }
        let client = line.chars().next().expect(place);
        let (verb, rest) = line[2..].split_once(' ').unwrap_or((&line[2..], ""));
        match verb {
            ">" => self.send(client, rest),
            "<" => self.expect(client, rest, place),
            "closed" => {
                self.peer(client).is_closed(place);
                self.peers.remove(&client);
            }
            "quiet" => self.peer(client).is_quiet(place),
            "drops" => drop(self.peers.remove(&client).expect(place)),
            "pings" => {
                self.send(client, "c0 00");
                self.expect(client, "d0 00", place);
            }
            "hello" => self.connect(client, "02 003c P", "00", place),
            "stays" => self.connect(client, "00 003c {11 0000012c}", "00", place),
            "returns" => self.connect(client, "00 003c {11 0000012c}", "01", place),
            "subscribes" => {
                let (filter, qos) = rest.rsplit_once(' ').expect(place);
                self.send(client, &format!("82 L 0001 P {filter} 0{qos}"));
                self.expect(client, &format!("90 L 0001 P 0{qos}"), place);
            }
            "publishes" => self.publish(client, rest, place),
            other => panic!("{place}: `{other}` is nothing that a client does"),
        }
    }

    fn connect(&mut self, client: char, how: &str, present: &str, place: &str) {
        self.peers.remove(&client);
        self.send(client, &format!("10 L 'MQTT' V {how} '@{client}'"));
        self.expect(client, &format!("20 L {present} 00 *"), place);
    }

    fn publish(&mut self, client: char, rest: &str, place: &str) {
        let mut words = rest.splitn(3, ' ');
        let mut word = || words.next().expect(place);
        let (topic, qos, payload) = (word(), word(), word());
        match qos {
            "0" => self.send(client, &format!("30 L {topic} P {payload}")),
            "1" => {
                self.send(client, &format!("32 L {topic} 0a0a P {payload}"));
                self.expect(client, "40 L 0a0a *", place);
            }
            _ => {
                self.send(client, &format!("34 L {topic} 0b0b P {payload}"));
                self.expect(client, "50 L 0b0b *", place);
                self.send(client, "62 02 0b0b");
                self.expect(client, "70 02 0b0b", place);
            }
        }
    }

    pub fn send(&mut self, client: char, frame: &str) {
        let bytes = self.bytes(frame);
        self.peer(client).send(&bytes);
    }

    /// The next packet of a client, in its bytes.
    pub fn next(&mut self, client: char) -> Vec<u8> {
        self.peer(client).next().expect("a packet was to come")
    }

    /// The next packet of a client, if one arrives soon.
    pub fn next_soon(&mut self, client: char) -> Option<Vec<u8>> {
        self.next_within(client, QUIET)
    }

    pub fn next_within(&mut self, client: char, wait: Duration) -> Option<Vec<u8>> {
        self.peer(client).packet(wait).expect("an open connection")
    }

    pub fn is_quiet(&mut self, client: char) {
        self.peer(client).is_quiet("a client");
    }

    /// The bytes of a frame in the notation.
    pub fn bytes(&self, frame: &str) -> Vec<u8> {
        let pattern = Pattern::read(frame, self.version, &self.name);
        let put = |piece: &Piece| match piece {
            Piece::Byte(byte) => vec![*byte],
            Piece::Kept(name) => self.kept[name].to_vec(),
            Piece::Any | Piece::Rest => panic!("{frame}: what is sent is known"),
        };
        let body: Vec<u8> = pattern.body.iter().flat_map(put).collect();
        let head = pattern.head.iter().flat_map(put);
        let length = pattern.counts.then(|| varint(body.len()));
        head.chain(length.into_iter().flatten())
            .chain(body.clone())
            .collect()
    }

    fn expect(&mut self, client: char, frame: &str, place: &str) {
        let pattern = Pattern::read(frame, self.version, &self.name);
        let received = match self.peer(client).next() {
            Ok(received) => received,
            Err(what) => panic!("{place}\n{what}"),
        };
        if let Err(what) = pattern.matches(&received, &mut self.kept) {
            panic!("{place}\n{what}: {received:02x?}");
        }
    }

    fn peer(&mut self, client: char) -> &mut Peer {
        let at = (client as usize - 'a' as usize) % self.ports.len();
        let port = self.ports[at];
        self.peers.entry(client).or_insert_with(|| Peer::new(port))
    }
}

/// One connection.
struct Peer {
    socket: TcpStream,
    input: Vec<u8>,
}

impl Peer {
    fn new(port: u16) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
        socket.set_nodelay(true).unwrap();
        Peer {
            socket,
            input: Vec::new(),
        }
    }

    fn send(&mut self, bytes: &[u8]) {
        // If the server has closed already, the next read reports it.
        let _closed = self.socket.write_all(bytes);
    }

    fn next(&mut self) -> Result<Vec<u8>, String> {
        self.packet(ANSWER_TIMEOUT)?
            .ok_or_else(|| "nothing came".to_owned())
    }

    /// The next packet; `None` if none arrives.
    fn packet(&mut self, wait: Duration) -> Result<Option<Vec<u8>>, String> {
        let deadline = Instant::now() + wait;
        loop {
            if let Some(size) = packet_bytes(&self.input)
                && self.input.len() >= size
            {
                return Ok(Some(self.input.drain(..size).collect()));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            self.socket.set_read_timeout(Some(left)).unwrap();
            let mut buffer = [0; 4096];
            match self.socket.read(&mut buffer) {
                Ok(0) => return Err(format!("the server closed; left: {:02x?}", self.input)),
                Ok(read) => self.input.extend_from_slice(&buffer[..read]),
                Err(error)
                    if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(format!("the server closed: {error}")),
            }
        }
    }

    fn is_closed(&mut self, place: &str) {
        match self.packet(ANSWER_TIMEOUT) {
            Err(_) if self.input.is_empty() => {}
            other => panic!("{place}: {other:02x?}"),
        }
    }

    fn is_quiet(&mut self, place: &str) {
        match self.packet(QUIET) {
            Ok(None) => {}
            other => panic!("{place}: {other:02x?}"),
        }
    }
}

/// The size of the first packet in `input`, once its length has arrived.
fn packet_bytes(input: &[u8]) -> Option<usize> {
    let mut size = 0;
    for (index, byte) in input.iter().skip(1).take(4).enumerate() {
        size |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            return Some(size + index + 2);
        }
    }
    None
}

fn varint(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let low = (value % 128) as u8;
        value /= 128;
        if value == 0 {
            bytes.push(low);
            return bytes;
        }
        bytes.push(low | 0x80);
    }
}

#[derive(Debug, Clone)]
enum Piece {
    Byte(u8),
    Any,
    Rest,
    Kept(String),
}

/// A frame in the notation: the part before `L`, and the part after it.
struct Pattern {
    head: Vec<Piece>,
    counts: bool,
    body: Vec<Piece>,
}

impl Pattern {
    fn read(frame: &str, version: Version, name: &str) -> Self {
        let (head, body) = frame.split_once(" L").unwrap_or((frame, ""));
        Pattern {
            head: pieces(head, version, name),
            counts: frame.contains(" L"),
            body: pieces(body, version, name),
        }
    }

    fn matches(&self, received: &[u8], kept: &mut HashMap<String, [u8; 2]>) -> Result<(), String> {
        let rest = take(&self.head, received, kept)?;
        let rest = if self.counts {
            let length = rest.iter().take_while(|byte| **byte & 0x80 != 0).count() + 1;
            rest.get(length..).ok_or("it has no length")?
        } else {
            rest
        };
        match take(&self.body, rest, kept)? {
            [] => Ok(()),
            more => Err(format!("{} bytes too many", more.len())),
        }
    }
}

/// The rest of `bytes` after the pieces.
fn take<'b>(
    pieces: &[Piece],
    mut bytes: &'b [u8],
    kept: &mut HashMap<String, [u8; 2]>,
) -> Result<&'b [u8], String> {
    for piece in pieces {
        let size = match piece {
            Piece::Byte(_) | Piece::Any => 1,
            Piece::Kept(_) => 2,
            Piece::Rest => return Ok(&[]),
        };
        let (found, rest) = bytes.split_at_checked(size).ok_or("it is too short")?;
        match piece {
            Piece::Byte(wanted) if found[0] != *wanted => {
                return Err(format!("not {wanted:02x}, with {} bytes left", bytes.len()));
            }
            Piece::Kept(name) => {
                let found = [found[0], found[1]];
                let known = *kept.entry(name.clone()).or_insert(found);
                if known != found {
                    return Err(format!("#{name} is not {known:02x?}"));
                }
            }
            _ => {}
        }
        bytes = rest;
    }
    Ok(bytes)
}

fn pieces(tokens: &str, version: Version, name: &str) -> Vec<Piece> {
    let mut out: Vec<Piece> = Vec::new();
    let bytes = |bytes: &[u8]| bytes.iter().copied().map(Piece::Byte).collect::<Vec<_>>();
    let mut rest = tokens.trim_start();
    while let Some(first) = rest.chars().next() {
        let quoted = |mark: char| {
            let (text, after) = rest[1..].split_once(mark).expect("a closing mark");
            (text.replace('@', name), after)
        };
        let after = match first {
            '\'' => {
                let (text, after) = quoted('\'');
                let length = u16::try_from(text.len()).expect("a short text");
                out.extend(bytes(&length.to_be_bytes()));
                out.extend(bytes(text.as_bytes()));
                after
            }
            '"' => {
                let (text, after) = quoted('"');
                out.extend(bytes(text.as_bytes()));
                after
            }
            '{' => {
                let (properties, after) = rest[1..].split_once('}').expect("a closing brace");
                if version == Version::V5 {
                    let properties = pieces(properties, version, name);
                    out.extend(bytes(&varint(properties.len())));
                    out.extend(properties);
                }
                after
            }
            'P' => {
                if version == Version::V5 {
                    out.push(Piece::Byte(0));
                }
                &rest[1..]
            }
            'V' => {
                out.push(Piece::Byte(version.level()));
                &rest[1..]
            }
            '?' => {
                out.push(Piece::Any);
                &rest[1..]
            }
            '*' => {
                out.push(Piece::Rest);
                &rest[1..]
            }
            '#' => {
                let (word, after) = rest[1..].split_once(' ').unwrap_or((&rest[1..], ""));
                out.push(Piece::Kept(word.to_owned()));
                after
            }
            _ => {
                let (pair, after) = rest.split_at(2);
                let byte = u8::from_str_radix(pair, 16)
                    .unwrap_or_else(|_| panic!("{pair:?} in {tokens:?}"));
                out.push(Piece::Byte(byte));
                after
            }
        };
        rest = after.trim_start();
    }
    out
}
