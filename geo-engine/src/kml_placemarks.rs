//! Finds the Placemarks in a KML file. Only one of them is a tree at a time.
//!
//! `XML ─► **placemarks** ─► kml`.

use std::fmt::Display;

use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion};

use crate::fence_error::{FenceError, FenceFault, Result};
use crate::fence_list::{FEATURE_TREE_BYTES_MAX, too_many_values};
use crate::json_parts::json_tree_bytes;

/// Levels of elements in a file.
const DEPTH_MAX: usize = 256;
/// The memory of a position as a JSON value.
const POSITION_BYTES: usize = 160;

/// A Placemark, or an element in one.
#[derive(Default)]
pub(crate) struct KmlElement {
    /// The local name only: old files have other namespaces, or none.
    pub(crate) tag: String,
    /// The attribute `id` of a Placemark, or the attribute `name` of another element.
    pub(crate) label: Option<String>,
    /// The text before the first child.
    pub(crate) text: String,
    pub(crate) children: Vec<KmlElement>,
}

impl KmlElement {
    fn open(start: &BytesStart<'_>) -> Result<Self> {
        let mut element = KmlElement {
            tag: start.local_name().as_ref().to_owned(),
            ..KmlElement::default()
        };
        let wanted = if element.tag == "Placemark" {
            "id"
        } else {
            "name"
        };
        for attribute in start.attributes().with_checks(false) {
            let attribute = attribute.map_err(not_kml)?;
            if attribute.key.as_ref() == wanted {
                let value = attribute.normalized_value(XmlVersion::Implicit1_0);
                element.label = Some(value.map_err(not_kml)?.into_owned());
            }
        }
        Ok(element)
    }

    /// Its own memory, and that of the values which its text becomes.
    fn tree_bytes(&self) -> usize {
        let of_values = match &*self.tag {
            "coordinates" => self.text.split_whitespace().count() * POSITION_BYTES,
            "value" | "SimpleData" => json_tree_bytes(self.text.as_bytes()),
            _ => 0,
        };
        size_of::<Self>() + of_values
    }
}

/// See the module.
pub(crate) struct Placemarks<'a> {
    text: &'a str,
    reader: Reader<&'a [u8]>,
    depth: usize,
    /// The mistake of the file if it ends here.
    lack: Option<FenceFault>,
}

impl<'a> Placemarks<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        let mut reader = Reader::from_str(text);
        reader.config_mut().expand_empty_elements = true;
        // Other XML is no empty list of fences, which could replace all fences by none.
        let lack = Some(FenceFault::NoPlacemark);
        Placemarks {
            text,
            reader,
            depth: 0,
            lack,
        }
    }

    /// The next Placemark, whose Feature has this `place`. Nothing can be read after an error.
    pub(crate) fn read(&mut self, place: &str) -> Result<Option<KmlElement>> {
        self.find(place).map_err(|mut error| {
            if let FenceFault::NotKml(cause) = &mut error.fault {
                let read = self
                    .text
                    .bytes()
                    .take(self.reader.buffer_position() as usize);
                let line = 1 + read.filter(|byte| *byte == b'\n').count();
                *cause = format!("{cause} (line {line})");
            }
            error
        })
    }

    fn find(&mut self, place: &str) -> Result<Option<KmlElement>> {
        loop {
            match self.event()? {
                Event::Start(start) if start.local_name().as_ref() == "Placemark" => {
                    self.lack = None;
                    return self.element(&start, place, &mut 0).map(Some);
                }
                Event::Start(start) if start.local_name().as_ref() == "NetworkLink" => {
                    self.lack = self.lack.take().and(Some(FenceFault::OnlyLink));
                }
                Event::Eof => {
                    let lack = self.lack.take();
                    return lack.map_or(Ok(None), |fault| Err(FenceError::new("", fault)));
                }
                _ => {}
            }
        }
    }

    /// Reads an element up to its end, and adds its memory to `bytes`.
    fn element(
        &mut self,
        start: &BytesStart<'_>,
        place: &str,
        bytes: &mut usize,
    ) -> Result<KmlElement> {
        let mut element = KmlElement::open(start)?;
        loop {
            match self.event()? {
                Event::Start(child) => element.children.push(self.element(&child, place, bytes)?),
                Event::End(_) => break,
                _ if !element.children.is_empty() => {}
                Event::Text(part) => element.text += &part.xml10_content(),
                Event::CData(part) => element.text += &part.xml10_content(),
                Event::GeneralRef(name) => {
                    let reference = format!("&{};", &*name);
                    element.text += &unescape(&reference).map_err(not_kml)?;
                }
                _ => {}
            }
        }
        element.children.shrink_to_fit();
        *bytes += element.tree_bytes();
        match *bytes > FEATURE_TREE_BYTES_MAX {
            true => Err(too_many_values(place)),
            false => Ok(element),
        }
    }

    fn event(&mut self) -> Result<Event<'a>> {
        let event = self.reader.read_event().map_err(not_kml)?;
        match event {
            Event::Start(_) if self.depth == DEPTH_MAX => {
                return Err(not_kml(format!("more than {DEPTH_MAX} levels of elements")));
            }
            Event::Start(_) => self.depth += 1,
            Event::End(_) => self.depth -= 1,
            Event::Eof if self.depth > 0 => return Err(not_kml("the file ends too early")),
            _ => {}
        }
        Ok(event)
    }
}

fn not_kml(cause: impl Display) -> FenceError {
    // The error of the parser may repeat a long part of the file.
    FenceError::new(
        "",
        FenceFault::NotKml(format!("{:.200}", cause.to_string())),
    )
}
