//! Reads the replies of the server, in RESP2.

use std::io;

use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _};

/// Largest reply. The list of the slots is the largest real one, with up to 5 MB.
const REPLY_BYTES_MAX: u64 = 16 << 20;
/// Most arrays within each other. The list of the slots has four.
const DEPTH_MAX: usize = 8;

/// A reply, or a part of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum RedisReply {
    Nil,
    Integer(i64),
    /// A simple string or a bulk string.
    Bytes(Vec<u8>),
    Array(Vec<RedisReply>),
    /// The text begins with a code, such as `NOSCRIPT`.
    Error(String),
}

impl RedisReply {
    /// A string in UTF-8, or the digits of a number.
    pub(super) fn into_text(self) -> Option<String> {
        match self {
            RedisReply::Bytes(bytes) => String::from_utf8(bytes).ok(),
            RedisReply::Integer(number) => Some(number.to_string()),
            RedisReply::Nil | RedisReply::Array(_) | RedisReply::Error(_) => None,
        }
    }

    /// An array of texts.
    pub(super) fn into_texts(self) -> Option<Vec<String>> {
        let RedisReply::Array(parts) = self else {
            return None;
        };
        parts.into_iter().map(RedisReply::into_text).collect()
    }
}

/// Reads one reply. After an error, the stream cannot be used any more.
pub(super) async fn read_reply(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<RedisReply> {
    let mut stream = stream.take(REPLY_BYTES_MAX);
    // The unfinished arrays with their lengths, the innermost one last.
    let mut arrays: Vec<(Vec<RedisReply>, u64)> = Vec::new();
    loop {
        let mut line = Vec::new();
        stream.read_until(b'\n', &mut line).await?;
        let Some([kind, rest @ ..]) = line.strip_suffix(b"\r\n") else {
            let is_whole = line.ends_with(b"\n");
            return Err(if is_whole {
                foreign()
            } else {
                cut(stream.limit())
            });
        };
        let mut part = match (kind, rest) {
            (b'+', _) => RedisReply::Bytes(rest.to_vec()),
            (b'-', _) => RedisReply::Error(String::from_utf8_lossy(rest).into_owned()),
            (b':', _) => RedisReply::Integer(number(rest)?),
            (b'$' | b'*', b"-1") => RedisReply::Nil,
            (b'$', _) => {
                let (length, mut bytes) = (length(rest)? + 2, Vec::new());
                if (&mut stream).take(length).read_to_end(&mut bytes).await? as u64 != length {
                    return Err(cut(stream.limit()));
                }
                RedisReply::Bytes(bytes.strip_suffix(b"\r\n").ok_or_else(foreign)?.to_vec())
            }
            (b'*', _) if length(rest)? == 0 => RedisReply::Array(Vec::new()),
            (b'*', _) if arrays.len() < DEPTH_MAX => {
                arrays.push((Vec::new(), length(rest)?));
                continue;
            }
            _ => return Err(foreign()),
        };
        loop {
            let Some((mut parts, length)) = arrays.pop() else {
                return Ok(part);
            };
            parts.push(part);
            if (parts.len() as u64) < length {
                arrays.push((parts, length));
                break;
            }
            part = RedisReply::Array(parts);
        }
    }
}

fn number(digits: &[u8]) -> io::Result<i64> {
    let text = str::from_utf8(digits).ok();
    text.and_then(|text| text.parse().ok()).ok_or_else(foreign)
}

fn length(digits: &[u8]) -> io::Result<u64> {
    u64::try_from(number(digits)?).map_err(|_| foreign())
}

fn foreign() -> io::Error {
    let message = "the reply is not in the protocol of Redis: check the port and the scheme in url";
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The error for a reply that has ended early, with `room_bytes` left of its limit.
fn cut(room_bytes: u64) -> io::Error {
    match room_bytes {
        0 => io::Error::other(format!("a reply is longer than {REPLY_BYTES_MAX} bytes")),
        _ => closed(),
    }
}

/// The error for the end of the stream.
pub(super) fn closed() -> io::Error {
    let message = "the server has closed the connection";
    io::Error::new(io::ErrorKind::UnexpectedEof, message)
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    const NESTED: &[u8] = b"*4\r\n*2\r\n:-7\r\n*0\r\n$3\r\n\r\n\xff\r\n$-1\r\n*1\r\n$0\r\n\r\n";

    async fn error_of(mut bytes: &[u8]) -> String {
        read_reply(&mut bytes).await.unwrap_err().to_string()
    }

    #[tokio::test]
    async fn replies_are_read_one_after_the_other_in_pieces_of_any_size() {
        let bytes = [b"+OK\r\n", NESTED, b"-ASK 3 a:1\r\n*-1\r\n"].concat();
        let expected = [
            RedisReply::Bytes(b"OK".to_vec()),
            RedisReply::Array(vec![
                RedisReply::Array(vec![RedisReply::Integer(-7), RedisReply::Array(Vec::new())]),
                RedisReply::Bytes(b"\r\n\xff".to_vec()),
                RedisReply::Nil,
                RedisReply::Array(vec![RedisReply::Bytes(Vec::new())]),
            ]),
            RedisReply::Error("ASK 3 a:1".to_owned()),
            RedisReply::Nil,
        ];
        for piece_bytes in 1..=bytes.len() {
            let mut stream = BufReader::with_capacity(piece_bytes, &bytes[..]);
            for expected in &expected {
                assert_eq!(&read_reply(&mut stream).await.unwrap(), expected);
            }
        }
    }

    #[tokio::test]
    async fn a_reply_that_ends_early_is_a_closed_connection() {
        for end in 0..NESTED.len() {
            assert!(error_of(&NESTED[..end]).await.contains("closed"), "{end}");
        }
    }

    #[tokio::test]
    async fn the_reply_of_another_protocol_is_named() {
        let deep = "*1\r\n".repeat(DEPTH_MAX + 1);
        for bytes in [
            "HTTP/1.1 400 Bad Request\r\n",
            "\r\n",
            "+OK\n",
            ":one\r\n",
            "$-2\r\n",
            "*-2\r\n",
            "$1\r\nab\r\n",
            "$99999999999999999999\r\n",
            &deep,
        ] {
            let error = error_of(bytes.as_bytes()).await;
            assert!(error.contains("not in the protocol"), "{bytes:?}: {error}");
        }
    }

    #[tokio::test]
    async fn an_endless_reply_ends_at_the_limit() {
        for head in ["+", "$9223372036854775807\r\n", "*9223372036854775807\r\n+"] {
            let mut stream = BufReader::new(head.as_bytes().chain(tokio::io::repeat(b'a')));
            let error = read_reply(&mut stream).await.unwrap_err().to_string();
            assert!(error.contains("longer than"), "{head:?}: {error}");
        }
    }
}
