//! Compares the log files with a model, under random changes, restarts and power cuts.

mod damage;
mod freeing;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tempfile::TempDir;

use super::format::{
    BORROWED_BYTES_MIN, HEADER_BYTES, Header, LogRecord, NewFrame, SPARE, file_name,
};
use super::recovery::file_numbers;
use super::{AppendOptions, CompactionRoom, LogAppender, WATERMARK, recover};
use crate::attachment::Attachment;
use crate::stored_log::{LogReader, LogUpdate, Mark};

const FILE_BYTES: u64 = 2000;
const AMPLE: CompactionRoom = CompactionRoom {
    free_bytes: u64::MAX,
    is_tight: false,
    step_bytes: 300,
};

/// The entries of a group, each with the content of its attachment, and its marks.
type ModelLog = (BTreeMap<u64, (Bytes, Option<Bytes>)>, BTreeMap<Mark, Bytes>);
type Model = BTreeMap<String, ModelLog>;
/// The content of each file in a folder.
type Image = BTreeMap<String, Vec<u8>>;

struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = (self.0.wrapping_mul(0x5851_f42d_4c95_7f2d)).wrapping_add(0x1405_7b7e_f767_814f);
        (self.0 >> 33) % end
    }

    fn bytes(&mut self, length_max: u64) -> Vec<u8> {
        let length = self.below(length_max);
        (0..length).map(|_| self.below(256) as u8).collect()
    }
}

/// An entry whose first byte is the number of its attachment, or 0 for none.
fn entry(index: u64, attachment: u8, payload: &[u8]) -> LogUpdate {
    let content = vec![attachment; 70 * usize::from(attachment)];
    LogUpdate::Entry {
        index,
        value: [&[attachment][..], payload].concat().into(),
        attachment: (attachment > 0).then(|| Arc::new(Attachment::new(content.into()))),
    }
}

fn options(fsync: bool) -> AppendOptions {
    AppendOptions {
        fsync,
        file_bytes: FILE_BYTES,
        is_lost: Arc::new(|| false),
        repeat_while_full: Arc::new(|write| write()),
        on_failure: Arc::new(|reason| panic!("{reason}")),
    }
}

fn content(logs: &dyn LogReader) -> Model {
    let mut model = Model::new();
    for group in logs.groups().unwrap() {
        let (entries, marks) = model.entry(group.clone()).or_default();
        let read = logs.entries(&group, 0..u64::MAX, usize::MAX, &mut |stored| {
            let attachment = (stored.value[0] > 0).then(|| (stored.attachment)("any"));
            entries.insert(stored.index, (stored.value, attachment.transpose()?));
            Ok(true)
        });
        read.unwrap();
        for mark in Mark::ALL {
            marks.extend(logs.mark(&group, mark).unwrap().map(|value| (mark, value)));
        }
        let last = entries.keys().next_back().copied();
        assert_eq!(logs.last_index(&group).unwrap(), last);
        let from = last.unwrap_or(0).saturating_sub(3);
        let bytes: usize = entries
            .range(from..)
            .map(|(_, (value, _))| value.len())
            .sum();
        assert_eq!(logs.bytes_from(&group, from), bytes as u64);
    }
    model
}

fn image_of(folder: &Path) -> Image {
    let files = fs::read_dir(folder).unwrap().map(Result::unwrap);
    let name = |file: &fs::DirEntry| file.file_name().into_string().unwrap();
    (files.map(|file| (name(&file), fs::read(file.path()).unwrap()))).collect()
}

fn folder_with(image: &Image) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, bytes) in image {
        fs::write(folder.path().join(name), bytes).unwrap();
    }
    folder
}

/// Log files, and the content that they must have.
struct Subject {
    appender: LogAppender,
    options: AppendOptions,
    model: Model,
    folder: TempDir,
}

impl Subject {
    fn new(options: AppendOptions) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut appender = LogAppender::create(folder.path(), options.clone()).unwrap();
        appender.start_watermark().unwrap();
        Subject {
            appender,
            options,
            model: Model::new(),
            folder,
        }
    }

    /// Starts on the files that a crash has left. They must have one of the `allowed` contents.
    fn start_on(image: &Image, options: AppendOptions, allowed: &[&Model]) -> Self {
        let folder = folder_with(image);
        let recovered = recover(folder.path()).unwrap();
        let model = content(&recovered.files);
        assert!(allowed.contains(&&model), "{model:?}");
        Subject {
            appender: LogAppender::resume(folder.path(), options.clone(), recovered).unwrap(),
            options,
            model,
            folder,
        }
    }

    fn restart(&mut self) {
        *self = Subject::start_on(&self.image(), self.options.clone(), &[&self.model]);
    }

    fn image(&self) -> Image {
        image_of(self.folder.path())
    }

    fn file_numbers(&self) -> Vec<u64> {
        file_numbers(self.folder.path()).unwrap()
    }

    fn append(&mut self, changes: &[(&str, LogUpdate)]) {
        let borrowed = changes.iter().map(|(group, change)| (*group, change));
        self.appender.append(borrowed).unwrap();
        for (group, change) in changes.iter().cloned() {
            let log = self.model.entry(group.to_owned()).or_default();
            match change {
                LogUpdate::Entry {
                    index,
                    value,
                    attachment,
                } => drop(
                    log.0
                        .insert(index, (value, attachment.map(|it| it.bytes.clone()))),
                ),
                LogUpdate::Mark(mark, value) => drop(log.1.insert(mark, value)),
                LogUpdate::Remove(indexes) => log.0.retain(|index, _| !indexes.contains(index)),
                LogUpdate::Delete => *log = ModelLog::default(),
            }
        }
        self.model.retain(|_, log| *log != ModelLog::default());
    }

    fn compact_fully(&mut self, room: CompactionRoom) {
        for _ in 0..10_000 {
            if !self.appender.wants_compaction() {
                return;
            }
            self.appender.compact(room).unwrap();
        }
        panic!("the compaction does not end");
    }

    /// Writes at most one frame: a step of the compaction, or a round of random changes.
    fn step(&mut self, random: &mut Random) {
        if self.appender.wants_compaction() && random.below(2) == 0 {
            let is_tight = random.below(20) == 0;
            return self
                .appender
                .compact(CompactionRoom { is_tight, ..AMPLE })
                .unwrap();
        }
        let changes: Vec<_> = (0..=random.below(4)).map(|_| self.change(random)).collect();
        self.append(&changes);
    }

    fn change(&self, random: &mut Random) -> (&'static str, LogUpdate) {
        let group = match random.below(30) {
            0 => "idle",
            1..10 => "hel",
            _ => "hel-2",
        };
        let last = self.model.get(group).and_then(|log| log.0.keys().last());
        let next = last.map_or(0, |last| last + 1);
        let change = match random.below(100) {
            0 => LogUpdate::Delete,
            1..10 => LogUpdate::Remove(0..next.saturating_sub(random.below(8))),
            10..15 => LogUpdate::Remove(next.saturating_sub(random.below(8))..u64::MAX),
            15..25 => LogUpdate::Mark(Mark::ALL[random.below(3) as usize], random.bytes(9).into()),
            25..32 => entry(next, 1 + random.below(4) as u8, &random.bytes(20)),
            _ => entry(next, 0, &random.bytes(120)),
        };
        (group, change)
    }

    fn check(&self) {
        assert_eq!(content(&**self.appender.files()), self.model);
        let recovered = recover(self.folder.path()).unwrap();
        assert_eq!(content(&recovered.files), self.model, "after a kill");
    }
}

#[test]
fn after_each_write_the_files_equal_the_model_also_after_a_kill() {
    for seed in 0..8 {
        let (mut subject, mut random) = (Subject::new(options(seed % 4 > 0)), Random(seed));
        for _ in 0..600 {
            subject.step(&mut random);
            subject.check();
            if random.below(60) == 0 {
                subject.restart();
            }
        }
        let files = subject.file_numbers();
        assert!(files[0] > 20 && files.len() < 20, "seed {seed}: {files:?}");
    }
}

/// The files after a power cut during the write that has turned `before` into `after`: any of its
/// sectors are old, and no file was removed yet. Also returns whether the write replaced old bytes.
fn torn(before: &Image, after: &Image, newest: &str, random: &mut Random) -> (Image, bool) {
    let mut image = before.clone();
    let old = image.remove(newest).or_else(|| image.remove(SPARE));
    let (old, mut new) = (old.unwrap_or_default(), after[newest].clone());
    let overwrites = old.len() == new.len() && old != new;
    for start in (HEADER_BYTES..new.len()).step_by(64) {
        if random.below(4) == 0 {
            for (at, byte) in new.iter_mut().enumerate().skip(start).take(64) {
                *byte = old.get(at).copied().unwrap_or(0);
            }
        }
    }
    if new.len() > old.len().max(HEADER_BYTES) && random.below(2) == 0 {
        let kept = old.len().max(HEADER_BYTES);
        new.truncate(kept + random.below((new.len() - kept) as u64) as usize);
    }
    image.insert(newest.to_owned(), new);
    (image, overwrites)
}

#[test]
fn a_power_cut_takes_at_most_the_frame_that_was_being_written_also_in_a_reused_file() {
    let mut in_reused_files = 0;
    for seed in 100..104 {
        let (mut subject, mut random) = (Subject::new(options(true)), Random(seed));
        for _ in 0..500 {
            let (before, model) = (subject.image(), subject.model.clone());
            subject.step(&mut random);
            let newest = file_name(*subject.file_numbers().last().unwrap());
            let (image, overwrites) = torn(&before, &subject.image(), &newest, &mut random);
            in_reused_files += usize::from(overwrites);
            let allowed = [&model, &subject.model];
            let found = content(&recover(folder_with(&image).path()).unwrap().files);
            assert!(allowed.contains(&&found), "seed {seed}: {found:?}");
            if random.below(40) == 0 {
                subject = Subject::start_on(&image, options(true), &allowed);
                subject.check();
            }
        }
    }
    assert!(in_reused_files > 100, "{in_reused_files}");
}

#[test]
fn a_power_cut_takes_all_parts_of_a_frame_with_large_values_or_none() {
    let (mut subject, file_bytes) = (Subject::new(options(true)), 4 << 20);
    subject.options.file_bytes = file_bytes;
    subject.restart();
    subject.append(&[("hel", entry(0, 0, b"kept"))]);
    let (before, model) = (subject.image(), subject.model.clone());
    let large = |index| entry(index, 0, &vec![index as u8; BORROWED_BYTES_MIN]);
    let small = entry(2, 0, b"between");
    subject.append(&[("hel", large(1)), ("hel", small), ("hel", large(3))]);
    let newest = file_name(*subject.file_numbers().last().unwrap());
    let written = &subject.image()[&newest];
    let mut old = before[&newest].clone();
    old.resize(written.len(), 0);
    let differs = |at: &usize| old[*at] != written[*at];
    let first = (0..old.len()).find(differs).unwrap();
    let end = (0..old.len()).rfind(differs).unwrap() + 1;
    // The disk may keep the parts in any order.
    let cuts = [
        first + 1,
        first + 4096,
        (first + end) / 2,
        end - 4096,
        end - 1,
    ];
    for lost in cuts.into_iter().flat_map(|cut| [first..cut, cut..end]) {
        let (mut image, mut file) = (before.clone(), written.clone());
        file[lost.clone()].copy_from_slice(&old[lost]);
        image.insert(newest.clone(), file);
        Subject::start_on(&image, options(true), &[&model]).check();
    }
    let mut whole = before.clone();
    whole.insert(newest, written.clone());
    Subject::start_on(&whole, options(true), &[&subject.model]).check();
}

#[test]
fn files_in_use_are_never_replaced_by_a_new_log() {
    let mut subject = Subject::new(options(true));
    subject.append(&[("hel", entry(0, 0, b"kept"))]);
    assert!(subject.image().contains_key(WATERMARK));
    assert!(LogAppender::create(subject.folder.path(), options(true)).is_err());
    subject.check();
}

#[test]
fn most_frames_of_a_new_file_do_not_change_its_length() {
    let file_bytes = 1 << 20;
    let mut subject = Subject::new(AppendOptions {
        file_bytes,
        ..options(true)
    });
    let mut lengths = Vec::new();
    for index in 0..100 {
        subject.append(&[("hel", entry(index, 0, &[7; 400]))]);
        let image = subject.image();
        lengths.push(image[&file_name(1)].len());
        // The zeros are at the end of the newest file, and then of the one before it.
        Subject::start_on(&image, options(true), &[&subject.model]).restart();
    }
    lengths.dedup();
    assert!(lengths.len() < 25, "{lengths:?}");
}

#[test]
fn a_large_value_is_not_copied_and_its_frame_has_the_same_bytes() {
    let (header, large) = (Header::new(1, 1), vec![7; BORROWED_BYTES_MIN]);
    let (mut copied, mut borrowed) = (NewFrame::new(), NewFrame::new());
    for value in [&large[..], b"small", &large, &large] {
        copied.push(LogRecord::Entry("hel", 3, value));
        borrowed.push_borrowed(LogRecord::Entry("hel", 3, value));
    }
    let [copied, borrowed] = [copied, borrowed].map(|frame| frame.seal(&header, 1));
    let parts = Vec::from_iter(borrowed.parts());
    let is_borrowed = |part: &&&[u8]| part.as_ptr() == large.as_ptr();
    assert_eq!(parts.iter().filter(is_borrowed).count(), 3);
    assert!(copied.parts().eq([&parts.concat()[..]]));
}

#[test]
fn large_values_are_read_from_every_place_in_a_frame_also_after_a_kill() {
    let large = |index| entry(index, 0, &vec![index as u8; BORROWED_BYTES_MIN]);
    let attached = LogUpdate::Entry {
        index: 0,
        value: vec![1].into(),
        attachment: Some(Arc::new(Attachment::new(
            vec![9; BORROWED_BYTES_MIN].into(),
        ))),
    };
    let mut subject = Subject::new(options(true));
    subject.append(&[("hel", large(0))]);
    subject.append(&[
        ("hel", large(1)),
        ("hel", large(2)),
        ("gone", LogUpdate::Delete),
        ("fences", attached),
        ("hel", entry(3, 0, b"small")),
        ("hel", large(4)),
        ("hel", LogUpdate::Mark(Mark::Vote, Bytes::new())),
    ]);
    subject.check();
}
