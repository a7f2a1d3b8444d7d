//! When files are freed, and when they are not.

use std::sync::atomic::{AtomicBool, Ordering};

use super::*;

/// Appends entries of a quarter of a file, and purges all but the last one.
fn churn(subject: &mut Subject, indexes: std::ops::Range<u64>) {
    for index in indexes {
        let purge = LogUpdate::Remove(0..index);
        subject.append(&[("hel", entry(index, 0, &[7; 450])), ("hel", purge)]);
    }
}

fn stored_bytes(subject: &Subject) -> u64 {
    let files = subject.image().into_iter();
    let files = files.filter(|(name, _)| name != WATERMARK);
    files.map(|(_, bytes)| bytes.len() as u64).sum()
}

#[test]
fn an_idle_group_keeps_its_entries_and_its_vote_but_no_old_file() {
    let mut subject = Subject::new(options(true));
    let vote = LogUpdate::Mark(Mark::Vote, "vote".into());
    subject.append(&[("idle", vote), ("idle", entry(0, 2, b"old"))]);
    for index in 0..200 {
        churn(&mut subject, index..index + 1);
        subject.compact_fully(AMPLE);
        assert!(stored_bytes(&subject) < 6 * FILE_BYTES, "at {index}");
    }
    subject.check();
}

#[test]
fn a_rewrite_leaves_no_purged_entry_in_any_file_and_keeps_the_others() {
    let has_purged = |subject: &Subject| {
        let has_it = |bytes: &Vec<u8>| bytes.windows(16).any(|part| part == [7; 16]);
        subject.image().values().any(has_it)
    };
    // The counts leave a spare file, or a newest file that was one.
    for count in 20..26 {
        let mut subject = Subject::new(options(true));
        subject.append(&[("idle", entry(0, 2, b"old"))]);
        for index in 0..count {
            churn(&mut subject, index..index + 1);
            subject.compact_fully(AMPLE);
        }
        subject.append(&[
            ("hel", entry(count, 0, b"new")),
            ("hel", LogUpdate::Remove(0..count)),
        ]);
        subject.appender.files().request_rewrite();
        assert!(has_purged(&subject) && !subject.appender.files().is_rewritten());
        subject.compact_fully(AMPLE);
        assert!(!has_purged(&subject) && subject.appender.files().is_rewritten());
        subject.restart();
        subject.check();
    }
}

#[test]
fn restarts_leave_a_limited_number_of_files() {
    let mut subject = Subject::new(options(true));
    subject.append(&[("idle", entry(0, 0, b"old"))]);
    for _ in 0..60 {
        subject.restart();
        subject.compact_fully(AMPLE);
    }
    assert!(subject.file_numbers().len() <= 20);
    subject.check();
}

#[test]
fn groups_share_one_copy_of_an_attachment() {
    let mut subject = Subject::new(options(true));
    subject.append(&[("a", entry(0, 9, b"")), ("b", entry(0, 9, b""))]);
    subject.append(&[("c", entry(0, 9, b""))]);
    let bytes = &subject.image()[&file_name(1)];
    let copies = bytes.windows(9 * 70).filter(|it| **it == [9; 9 * 70]);
    assert_eq!(copies.count(), 1);
    subject.check();
}

#[test]
fn a_full_disk_gets_no_copies_and_a_tight_one_gets_its_space_back() {
    let mut subject = Subject::new(options(true));
    subject.append(&[("idle", entry(0, 0, &[1; 500]))]);
    churn(&mut subject, 0..40);
    let before = stored_bytes(&subject);
    let room = |free_bytes| CompactionRoom {
        free_bytes,
        is_tight: true,
        ..AMPLE
    };
    subject.compact_fully(room(400));
    assert_eq!(stored_bytes(&subject), before);
    churn(&mut subject, 40..41);
    subject.compact_fully(room(1000));
    assert!(stored_bytes(&subject) < 2 * FILE_BYTES);
    subject.check();
}

#[test]
fn a_file_is_not_reused_while_it_is_read() {
    let mut subject = Subject::new(options(true));
    subject.append(&[("idle", entry(0, 0, b"a")), ("idle", entry(1, 0, b"b"))]);
    let (files, mut read) = (Arc::clone(subject.appender.files()), Vec::new());
    let visited = files.entries("idle", 0..2, usize::MAX, &mut |stored| {
        for index in 0..40 {
            churn(&mut subject, index..index + 1);
            subject.compact_fully(AMPLE);
        }
        read.push(stored.value[1]);
        Ok(true)
    });
    visited.unwrap();
    assert_eq!(read, b"ab");
    assert!(subject.file_numbers()[0] > 1);
}

#[test]
fn no_file_is_created_or_removed_in_a_lost_directory() {
    let is_lost = Arc::new(AtomicBool::new(false));
    let asked = Arc::clone(&is_lost);
    let mut subject = Subject::new(AppendOptions {
        is_lost: Arc::new(move || asked.load(Ordering::Relaxed)),
        ..options(true)
    });
    churn(&mut subject, 0..40);
    let before = subject.file_numbers();
    is_lost.store(true, Ordering::Relaxed);
    churn(&mut subject, 40..80);
    subject.compact_fully(AMPLE);
    assert_eq!(subject.file_numbers(), before);
    subject.check();
}

#[test]
fn the_entries_of_busy_groups_that_purge_in_turns_are_not_copied() {
    const GROUPS: [&str; 3] = ["hel", "tku", "oul"];
    const PURGE_AFTER: u64 = 60;
    let files_begun = |compacts: bool| {
        let mut subject = Subject::new(options(false));
        for index in 0..4 * PURGE_AFTER {
            subject.append(&GROUPS.map(|group| (group, entry(index, 0, &[7; 450]))));
            for (turn, group) in (0..).zip(GROUPS) {
                if index % PURGE_AFTER == turn * PURGE_AFTER / 3 {
                    subject.append(&[(group, LogUpdate::Remove(0..index))]);
                }
            }
            if compacts {
                subject.compact_fully(AMPLE);
            }
        }
        let numbers = subject.file_numbers();
        assert_eq!(numbers[0] > 1, compacts);
        numbers[numbers.len() - 1]
    };
    // The record of each freed file takes a few bytes.
    let (with, without) = (files_begun(true), files_begun(false));
    assert!(with < without + without / 10, "{with} files, not {without}");
}
