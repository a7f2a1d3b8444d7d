//! A log file with any records is read or refused. If it is then cut or altered, it is refused or
//! lacks only whole frames at its end, as after a torn write.
//!
//! Input: whether the file is cut, the place of the damage (2 bytes), the bits to flip; then the
//! records of each frame behind their length (1 byte).

use std::path::Path;

use meridian_raft::fuzzing::{LogEntries, read_log_files};

const SALT: u64 = 0x1122_3344_5566_77f7;
const FRAMES_MAX: u64 = 64;

/// Appends the parts of a header or a frame, and their checksum.
fn append(file: &mut Vec<u8>, parts: &[&[u8]]) {
    let bytes = parts.concat();
    file.extend(&bytes);
    file.extend(crc32fast::hash(&bytes).to_le_bytes());
}

fn read(folder: &Path, file: &[u8]) -> Option<LogEntries> {
    std::fs::create_dir_all(folder).expect("created");
    std::fs::write(folder.join("000001.raft"), file).expect("written");
    let found = read_log_files(folder);
    std::fs::remove_dir_all(folder).expect("removed");
    found
}

/// Runs one input.
pub fn run(data: &[u8]) {
    let Some((&[cuts, high, low, bits], mut rest)) = data.split_first_chunk() else {
        return;
    };
    let (one, salt, mut file) = (1_u64.to_le_bytes(), SALT.to_le_bytes(), Vec::new());
    append(&mut file, &[b"MRDNLOG1", &one, &one, &salt]);
    // The beginning of each frame.
    let mut starts = Vec::new();
    for number in 1..=FRAMES_MAX {
        let Some((length, behind)) = rest.split_first() else {
            break;
        };
        let (records, behind) = behind.split_at(usize::from(*length).min(behind.len()));
        let [number, length] = [number, records.len() as u64].map(u64::to_le_bytes);
        starts.push(file.len());
        append(&mut file, &[&salt, &number, &length, records]);
        rest = behind;
    }
    let folder = std::env::temp_dir().join(format!("meridian-fuzz-log-{}", std::process::id()));
    // The input must not hold a frame of its own: a real client does not know the salt.
    let salts = file.windows(8).filter(|bytes| **bytes == salt).count();
    if read(&folder, &file).is_none() || salts > starts.len() + 1 {
        return;
    }
    let at = usize::from(u16::from_be_bytes([high, low])) % file.len();
    let broken = starts.iter().rev().find(|start| **start <= at);
    let is_cut = cuts % 2 == 1;
    let looks_torn = broken.filter(|_| is_cut || broken == starts.last());
    let expected = looks_torn.and_then(|start| read(&folder, &file[..*start]));
    match is_cut {
        true => file.truncate(at),
        false => file[at] ^= bits.max(1),
    }
    assert_eq!(read(&folder, &file), expected);
}
