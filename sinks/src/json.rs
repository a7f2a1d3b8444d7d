//! The JSON of events and messages, as sinks receive them.

pub use meridian_events::json::*;

use crate::sink::{Content, Event};

/// Appends an event as one JSON object, without a line break.
pub fn write_event(out: &mut Vec<u8>, event: &Event) {
    match event {
        Event::Position(position) => write_position(out, position),
        Event::Alert(alert) => write_alert(out, alert),
    }
}

/// Appends an event or a message as one JSON object, without a line break.
pub fn write_content(out: &mut Vec<u8>, content: &Content) {
    match content {
        Content::Event(event) => write_event(out, event),
        Content::Message(message) => write_message(out, message),
        Content::Correction(correction) => write_correction(out, correction),
        Content::Figures(figures) => write_figures(out, figures),
    }
}
