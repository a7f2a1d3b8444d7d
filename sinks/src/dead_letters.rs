//! Dead letters: events that a destination rejects permanently, kept in a file with the reason.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use meridian_files::dead_letters as file;

use crate::json;
use crate::sink::{Record, SinkError};

/// A file of newline-delimited JSON, `{"shard":…,"offset":…,"reason":…,"event":{…}}`. An event can
/// appear twice if its batch was retried.
#[derive(Debug, Clone)]
pub struct DeadLetters {
    path: PathBuf,
    allowance: DeadLetterBudget,
}

impl DeadLetters {
    /// Default of [`DeadLetters::with_max`].
    pub const MAX: u64 = 100;

    /// Uses the file at `path`, which is created with the first dead letter.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>) -> Self {
        DeadLetters {
            path: path.into(),
            allowance: DeadLetterBudget::new(Self::MAX),
        }
    }

    /// Sets how many more events a destination may reject than accept. Beyond that, the sink stops
    /// until the destination accepts events again, or an operator resumes the sink.
    #[must_use]
    pub fn with_max(mut self, max: u64) -> Self {
        self.allowance = DeadLetterBudget::new(max);
        self
    }

    /// Accepts further dead letters, because an operator has resumed the sink.
    pub(crate) fn renew(&self) {
        self.allowance.renew();
    }

    /// Fails if these events may not become dead letters, while the destination accepts `accepted`
    /// others.
    pub(crate) fn check(
        &self,
        dead: &[(&Record, String)],
        accepted: usize,
    ) -> Result<(), SinkError> {
        let reason = dead.first().map_or("", |(_, reason)| reason);
        self.allowance.check(dead.len(), accepted, reason)
    }

    /// Appends the events and flushes the file. `accepted` is the number of events that the
    /// destination has accepted since the last call. Returns the number of dead letters.
    ///
    /// # Errors
    /// Those of [`DeadLetters::check`]; no event was stored then.
    pub(crate) async fn store(
        &self,
        dead: &[(&Record, String)],
        accepted: usize,
    ) -> Result<u64, SinkError> {
        self.check(dead, accepted)?;
        self.store_skipped(dead, accepted).await
    }

    /// Same as [`DeadLetters::store`], for events that the destination has skipped already. They
    /// would be lost otherwise, so they are stored beyond the limit, too.
    pub(crate) async fn store_skipped(
        &self,
        dead: &[(&Record, String)],
        accepted: usize,
    ) -> Result<u64, SinkError> {
        self.append(dead).await?;
        self.spend(dead.len(), accepted);
        Ok(dead.len() as u64)
    }

    /// Counts the dead letters of a batch. If the batch can fail after [`DeadLetters::append`],
    /// this must follow its confirmation, so that a repeated batch counts once.
    pub(crate) fn spend(&self, dead: usize, accepted: usize) {
        self.allowance.spend(dead, accepted);
    }

    /// Appends the events and flushes the file, without counting them.
    pub(crate) async fn append(&self, dead: &[(&Record, String)]) -> Result<(), SinkError> {
        if dead.is_empty() {
            return Ok(());
        }
        let mut lines = Vec::new();
        for (record, reason) in dead {
            let (shard, offset) = (&record.shard, record.offset);
            tracing::error!(
                shard,
                offset,
                reason,
                "Event rejected permanently by the destination; moved to dead letters"
            );
            let text = |text: &str| serde_json::Value::from(text).to_string();
            let head = format!(
                "{{\"shard\":{},\"offset\":{offset},\"reason\":{},\"event\":",
                text(shard),
                text(reason)
            );
            lines.extend_from_slice(head.as_bytes());
            json::write_content(&mut lines, &record.content);
            lines.extend_from_slice(b"}\n");
        }
        let path = self.path.clone();
        tokio::task::spawn_blocking(move || file::append(&path, &lines))
            .await
            .map_err(|error| SinkError::Retry(error.to_string()))?
            .map_err(|error| {
                SinkError::Retry(format!(
                    "could not write a dead letter to {}: {error}",
                    self.path.display()
                ))
            })
    }
}

/// Limits how many events a sink gives up.
///
/// A destination that refuses single events has a reason against these events. One that refuses
/// most events has a fault, and all of them would end as dead letters while the sink seems to run.
#[derive(Debug, Clone)]
pub(crate) struct DeadLetterBudget {
    max: u64,
    state: Arc<Mutex<Spent>>,
}

#[derive(Debug, Default)]
struct Spent {
    /// Number of events that were refused, less those that were accepted since.
    surplus: u64,
    /// Whether the limit was reached, and an operator must decide.
    asked: bool,
}

impl DeadLetterBudget {
    pub(crate) fn new(max: u64) -> Self {
        DeadLetterBudget {
            max,
            state: Arc::default(),
        }
    }

    pub(crate) fn renew(&self) {
        *self.state() = Spent::default();
    }

    /// Fails if `refused` events may not be given up, while `accepted` others are accepted.
    pub(crate) fn check(
        &self,
        refused: usize,
        accepted: usize,
        reason: &str,
    ) -> Result<(), SinkError> {
        let mut state = self.state();
        let surplus = surplus(state.surplus, refused, accepted);
        if refused == 0 || surplus <= self.max && (accepted > 0 || !state.asked) {
            return Ok(());
        }
        state.asked = true;
        let max = self.max;
        Err(SinkError::Blocked(format!(
            "the destination rejects most events: {reason}; correct the destination, or resume the sink to store up to {max} \
             further events as dead letters (dead_letters_max)"
        )))
    }

    pub(crate) fn spend(&self, refused: usize, accepted: usize) {
        let mut state = self.state();
        state.surplus = surplus(state.surplus, refused, accepted);
        state.asked &= accepted == 0;
    }

    fn state(&self) -> std::sync::MutexGuard<'_, Spent> {
        // The state is valid after each statement, so a panic elsewhere does not matter.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn surplus(before: u64, refused: usize, accepted: usize) -> u64 {
    (before + refused as u64).saturating_sub(accepted as u64)
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::EnrichedPosition;

    use super::*;
    use crate::sink::{Event, EventRecord};

    fn record(device: &str, offset: u64) -> Record {
        Record::from(EventRecord {
            shard: "hel".to_owned(),
            offset,
            at_ms: 0,
            event: Event::Position(EnrichedPosition {
                device: device.to_owned(),
                region: "hel".to_owned(),
                ..Default::default()
            }),
        })
    }

    #[tokio::test]
    async fn a_line_that_a_power_cut_has_left_incomplete_does_not_damage_the_next_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("hook.dead-letters.ndjson");
        let letters = DeadLetters::new(&path);
        let (bus, truck) = (record("bus", 0), record("truck", 1));
        letters.store(&[(&bus, String::new())], 0).await.unwrap();
        let whole = std::fs::read_to_string(&path).unwrap();
        for (left, expected) in [
            (
                format!("{whole}{{\"shard\":\"hel\",\"off"),
                &["bus", "truck"][..],
            ),
            (format!("{whole}\0\0"), &["bus", "truck"]),
            (whole.trim_end().to_owned(), &["bus", "truck"]),
            ("{\"shard".to_owned(), &["truck"]),
        ] {
            std::fs::write(&path, &left).unwrap();
            letters.store(&[(&truck, String::new())], 0).await.unwrap();
            let lines = std::fs::read_to_string(&path).unwrap();
            let read = |line| serde_json::from_str::<serde_json::Value>(line).unwrap();
            let device = |line| read(line)["event"]["device"].take();
            let devices: Vec<_> = lines.lines().map(device).collect();
            assert_eq!(devices, expected, "{left}");
        }
    }

    #[tokio::test]
    async fn the_events_of_a_device_are_erased_and_those_that_come_meanwhile_stay() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("hook.dead-letters.ndjson");
        let letters = DeadLetters::new(&path);
        let is_truck = |region: &str, device: &str| (region, device) == ("hel", "truck");
        letters
            .store(&[(&record("bus", 0), String::new())], 0)
            .await
            .unwrap();
        for offset in 1..20 {
            let (truck, bus) = (record("truck", offset), record("bus", offset));
            let dead = [(&truck, String::new()), (&bus, String::new())];
            let erasing = path.clone();
            let erasing = tokio::task::spawn_blocking(move || file::erase(&erasing, is_truck));
            letters.store(&dead, 0).await.unwrap();
            erasing.await.unwrap().unwrap();
        }
        file::erase(&path, is_truck).unwrap();
        assert_eq!(file::erase(&path, is_truck).unwrap(), 0);
        let left = std::fs::read_to_string(&path).unwrap();
        assert_eq!(left.lines().count(), 20);
        assert!(!left.contains("truck"), "{left}");
        std::fs::write(&path, format!("{left}{{\"shard\":")).unwrap();
        let error = file::erase(&path, is_truck).unwrap_err().to_string();
        assert!(error.starts_with("line 21 is not a dead letter"), "{error}");
    }

    #[test]
    fn single_refused_events_are_given_up_and_a_refusal_of_most_asks_an_operator() {
        let allowance = DeadLetterBudget::new(10);
        let give_up = |refused, accepted| {
            allowance.check(refused, accepted, "too long")?;
            allowance.spend(refused, accepted);
            Ok::<(), SinkError>(())
        };
        for _ in 0..1000 {
            give_up(5, 5).unwrap();
        }
        give_up(8, 0).unwrap();
        let Err(SinkError::Blocked(reason)) = give_up(3, 0) else {
            panic!("eleven in a row are too many")
        };
        assert!(reason.contains("too long"), "{reason}");
        // Also a single event is held now, so that a retry with fewer events gives up none.
        assert!(give_up(1, 0).is_err());
        give_up(0, 1).unwrap();
        give_up(1, 0).unwrap();
        give_up(9, 0).unwrap_err();
        allowance.renew();
        give_up(10, 0).unwrap();
    }
}
