//! A file of dead letters: one line of JSON for each event that a destination rejects permanently.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::Deserialize;

use crate::access::private;
use crate::durable::replace_with;

/// Appends complete lines, and flushes them. Creates the file and its folder.
pub fn append(path: &Path, lines: &[u8]) -> io::Result<()> {
    let _writing = writing();
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    let mut options = private(path);
    let mut file = options.read(true).create(true).append(true).open(path)?;
    let length = end_last_line(&mut file)?;
    let written = file.write_all(lines).and_then(|()| file.sync_data());
    if written.is_err() {
        // A full disk leaves a part of a line, which the next line would continue.
        file.set_len(length)?;
    }
    written
}

/// Deletes the events for whose region and device `is_selected` returns true. Returns their
/// number.
///
/// # Errors
/// The file cannot be read or replaced, or a line is not a dead letter.
pub fn erase(path: &Path, is_selected: impl Fn(&str, &str) -> bool) -> io::Result<u64> {
    let _writing = writing();
    let is_selected = |event: &EventSubject| is_selected(&event.region, &event.device);
    let mut erased = 0;
    for_each_line(path, |_, event| {
        erased += u64::from(is_selected(event));
        Ok(())
    })?;
    if erased > 0 {
        replace_with(path, &File::open(path)?, |file| {
            for_each_line(path, |line, event| match is_selected(event) {
                true => Ok(()),
                false => file.write_all(line),
            })
        })?;
    }
    Ok(erased)
}

/// A line of the file. Other fields are skipped, however deep the attributes of a device are.
#[derive(Deserialize)]
struct Letter {
    event: EventSubject,
}

/// The device that an event is about. Both are empty for a message that names no device.
#[derive(Deserialize)]
struct EventSubject {
    #[serde(default)]
    region: String,
    #[serde(default)]
    device: String,
}

/// Calls `visit` with each line of a file of dead letters.
fn for_each_line(
    path: &Path,
    mut visit: impl FnMut(&[u8], &EventSubject) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = BufReader::new(File::open(path)?);
    let mut line = Vec::new();
    let mut number = 0;
    while file.read_until(b'\n', &mut line)? > 0 {
        number += 1;
        let letter: Letter = serde_json::from_slice(&line).map_err(|error| {
            let message =
                format!("line {number} is not a dead letter, correct or delete it: {error}");
            io::Error::new(io::ErrorKind::InvalidData, message)
        })?;
        visit(&line, &letter.event)?;
        line.clear();
    }
    Ok(())
}

/// Prepares the file for the next line, and returns its length. Cuts off the part of a line that a
/// power cut has left: the next line would continue it, and neither of them could be read.
fn end_last_line(file: &mut File) -> io::Result<u64> {
    let length = file.metadata()?.len();
    if length == 0 {
        return Ok(0);
    }
    let mut last = [0];
    file.seek(SeekFrom::Start(length - 1))?;
    file.read_exact(&mut last)?;
    if last == *b"\n" {
        return Ok(length);
    }
    file.seek(SeekFrom::Start(0))?;
    let (mut lines, mut line, mut start) = (BufReader::new(&mut *file), Vec::new(), 0);
    while lines.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        start += line.len() as u64;
        line.clear();
    }
    if serde_json::from_slice::<Letter>(&line).is_ok() {
        // An editor has removed only the line break.
        file.write_all(b"\n")?;
        return Ok(length + 1);
    }
    file.set_len(start)?;
    Ok(start)
}

/// Must be held to write dead letters. Otherwise a line could be appended to a file that is just
/// being replaced, and would be lost.
fn writing() -> MutexGuard<'static, ()> {
    static WRITING: Mutex<()> = Mutex::new(());
    WRITING.lock().unwrap_or_else(PoisonError::into_inner)
}
