//! Files that are cut, altered or missing (P22).

use super::*;
use crate::log_files::RecoveryError;

/// Files of which the first ones were freed, and the newest one is used for the second time.
fn with_reused_file() -> (Image, Model) {
    let (mut subject, mut random) = (Subject::new(options(true)), Random(7));
    for _ in 0..5000 {
        let before = subject.image();
        subject.step(&mut random);
        if before.contains_key(SPARE) && !subject.image().contains_key(SPARE) {
            let newest = file_name(*subject.file_numbers().last().unwrap());
            if !before.contains_key(&newest) {
                subject.append(&[("hel", LogUpdate::Mark(Mark::Vote, "last".into()))]);
                return (subject.image(), subject.model);
            }
        }
    }
    panic!("no file was reused");
}

fn log_files(image: &Image) -> impl Iterator<Item = (&String, &Vec<u8>)> {
    image.iter().filter(|(name, _)| name.ends_with(".raft"))
}

#[test]
fn a_file_that_is_cut_or_altered_at_any_byte_is_refused_by_its_name_or_lacks_nothing() {
    let (image, model) = with_reused_file();
    let folder = folder_with(&image);
    let (mut refused, mut harmless) = (0, 0);
    for (name, whole) in log_files(&image) {
        for at in 0..whole.len() {
            let mut altered = whole.clone();
            altered[at] ^= 1 << (at % 8);
            for damaged in [&altered[..], &whole[..at]] {
                fs::write(folder.path().join(name), damaged).unwrap();
                match recover(folder.path()) {
                    Ok(recovered) => {
                        assert_eq!(content(&recovered.files), model, "{name} at {at}");
                        harmless += 1;
                    }
                    Err(error) => {
                        assert!(error.to_string().contains(name), "{name} at {at}: {error}");
                        refused += 1;
                    }
                }
            }
        }
        fs::write(folder.path().join(name), whole).unwrap();
    }
    // Only the bytes of an earlier use do not count.
    assert!(refused > harmless && harmless > 0, "{refused}, {harmless}");
    assert_eq!(image_of(folder.path()), image);
}

/// After a power cut, the watermark may be behind.
#[test]
fn without_the_watermark_only_the_last_frame_may_be_broken() {
    let mut subject = Subject::new(options(true));
    let name = file_name(1);
    for index in 0..5 {
        subject.append(&[("hel", entry(index, 0, b"flushed"))]);
    }
    let (last_frame, model) = (subject.image()[&name].len(), subject.model.clone());
    subject.append(&[("hel", entry(5, 0, b"torn"))]);
    let whole = subject.image()[&name].clone();
    for at in 0..whole.len() {
        let mut altered = whole.clone();
        altered[at] ^= 0x10;
        let folder = folder_with(&Image::from([(name.clone(), altered)]));
        match recover(folder.path()) {
            Ok(recovered) if at >= last_frame => assert_eq!(content(&recovered.files), model),
            Err(RecoveryError::Damaged { .. }) if at < last_frame => {}
            other => panic!("byte {at}: {:?}", other.err()),
        }
    }
}

#[test]
fn any_missing_file_is_noticed() {
    let (image, _) = with_reused_file();
    let names: Vec<&String> = log_files(&image).map(|(name, _)| name).collect();
    assert!(names.len() >= 3, "{names:?}");
    for name in &names {
        let mut rest = image.clone();
        rest.remove(*name);
        match recover(folder_with(&rest).path()).err() {
            Some(RecoveryError::Missing { file }) => assert_eq!(&file, *name),
            Some(RecoveryError::Lost { .. }) => assert_eq!(Some(name), names.last()),
            other => panic!("without {name}: {other:?}"),
        }
    }
    let empty = recover(tempfile::tempdir().unwrap().path()).err();
    assert!(matches!(empty, Some(RecoveryError::Missing { .. })));
}

#[test]
fn damage_after_the_start_is_neither_read_nor_copied() {
    let mut subject = Subject::new(options(true));
    subject.append(&[("idle", entry(0, 0, b"needle"))]);
    let name = file_name(1);
    let mut bytes = subject.image()[&name].clone();
    let at = bytes.windows(6).position(|bytes| bytes == b"needle");
    bytes[at.unwrap()] ^= 1;
    fs::write(subject.folder.path().join(&name), bytes).unwrap();
    let files = subject.appender.files();
    let read = files.entries("idle", 0..1, 0, &mut |_| panic!("it was read"));
    assert!(read.unwrap_err().to_string().contains(&name));
    for index in 0..10 {
        let purge = LogUpdate::Remove(0..index);
        subject.append(&[("hel", entry(index, 0, &[7; 1000])), ("hel", purge)]);
    }
    let copied = subject.appender.compact(AMPLE);
    assert!(copied.unwrap_err().to_string().contains(&name));
    assert_eq!(subject.file_numbers()[0], 1);
}
