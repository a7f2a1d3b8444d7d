//! The spool: the open file of a format that cannot be appended to. Each event or message is stored
//! with its kind and its length in front.

use std::io::{self, Read};

use crate::sink::{Content, Event};

const POSITION: u8 = b'p';
const ALERT: u8 = b'a';
const MESSAGE: u8 = b'm';
const CORRECTION: u8 = b'c';
const FIGURES: u8 = b'f';

/// Appends one event or message.
pub(super) fn write(out: &mut Vec<u8>, content: &Content) {
    match content {
        Content::Event(Event::Position(position)) => write_as(out, POSITION, position),
        Content::Event(Event::Alert(alert)) => write_as(out, ALERT, alert),
        Content::Message(message) => write_as(out, MESSAGE, message),
        Content::Correction(correction) => write_as(out, CORRECTION, correction),
        Content::Figures(figures) => write_as(out, FIGURES, figures),
    }
}

fn write_as(out: &mut Vec<u8>, kind: u8, event: &impl prost::Message) {
    let length = u32::try_from(event.encoded_len()).expect("an event is smaller than 4 GiB");
    out.push(kind);
    out.extend_from_slice(&length.to_le_bytes());
    event.encode(out).expect("a Vec takes all");
}

/// Reads the next event or message; `None` at the end.
///
/// # Errors
/// Confirmed bytes hold complete events only. A truncated event therefore means that another
/// program changed the file.
pub(super) fn read(from: &mut impl Read) -> io::Result<Option<Content>> {
    let mut kind = [0];
    if from.read(&mut kind)? == 0 {
        return Ok(None);
    }
    let mut length = [0; 4];
    from.read_exact(&mut length).map_err(damaged)?;
    let mut bytes = Vec::new();
    let length = u64::from(u32::from_le_bytes(length));
    from.take(length).read_to_end(&mut bytes)?;
    if bytes.len() as u64 != length {
        return Err(damaged("an event is incomplete"));
    }
    let decoded = match kind[0] {
        POSITION => prost::Message::decode(&*bytes)
            .map(Event::Position)
            .map(Content::Event),
        ALERT => prost::Message::decode(&*bytes)
            .map(Event::Alert)
            .map(Content::Event),
        MESSAGE => prost::Message::decode(&*bytes).map(Content::Message),
        CORRECTION => prost::Message::decode(&*bytes).map(Content::Correction),
        FIGURES => prost::Message::decode(&*bytes).map(Content::Figures),
        other => return Err(damaged(format!("unknown kind of event {other}"))),
    };
    decoded.map(Some).map_err(damaged)
}

fn damaged(reason: impl std::fmt::Display) -> io::Error {
    let message = format!("the open file of events is damaged: {reason}");
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use meridian_proto::sink::v1::Message;
    use meridian_proto::v1::{Alert, EnrichedPosition};

    use super::*;

    #[test]
    fn written_events_are_read_back_and_a_torn_event_is_an_error() {
        let events = [
            Content::Event(Event::Alert(Alert {
                event_id: "s-1".into(),
                ..Alert::default()
            })),
            Content::Event(Event::Position(EnrichedPosition::default())),
            Content::Message(Message {
                topic: "can/hel/truck-7".into(),
                payload: vec![0xff].into(),
                ..Message::default()
            }),
            Content::Event(Event::Position(EnrichedPosition {
                device: "d".repeat(70_000),
                ..EnrichedPosition::default()
            })),
        ];
        let (mut bytes, mut ends) = (Vec::new(), vec![0]);
        for event in &events {
            write(&mut bytes, event);
            ends.push(bytes.len());
        }
        let mut from = &bytes[..];
        for event in &events {
            assert_eq!(read(&mut from).unwrap().as_ref(), Some(event));
        }
        assert_eq!(read(&mut from).unwrap(), None);
        for end in (0..300).chain([bytes.len() - 1]) {
            let mut from = &bytes[..end];
            let mut read_all = || {
                while read(&mut from)?.is_some() {}
                Ok::<(), io::Error>(())
            };
            assert_eq!(read_all().is_ok(), ends.contains(&end), "{end}");
        }
        assert!(read(&mut &b"x\0\0\0\0"[..]).is_err());
    }
}
