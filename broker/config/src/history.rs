//! `[history]` and `[figures]`: how long the past is kept, and how it is summed up.

use std::time::Duration;

use meridian_settings::units::{BYTES, DAY, DURATION, SECOND};
use meridian_settings::{Key, SettingsReader, keys};
use meridian_shard::log;

keys! {
    /// `[history]`
    #[derive(Debug, Clone)]
    pub struct HistoryConfig {
        /// Positions, alerts and figures are deleted after this time, day by day.
        keep: Duration = Key::measured(&DURATION, DAY..=3650 * DAY).or("30d"),
        /// After this time, the positions of a day move to the folder of `[backup]`. Questions read
        /// them there. Alerts and figures stay on the nodes.
        archive_after: Option<Duration> =
            Key::measured_or_off(&DURATION, SECOND..=3650 * DAY).or("off"),
        /// Limit of the history on this node. Beyond it, the oldest days are deleted early.
        max_bytes: Option<u64> =
            Key::measured(&BYTES, 1 << 20..=1 << 46).by_default("a quarter of the volume"),
    }
}

keys! {
    /// `[figures]`
    #[derive(Debug, Clone)]
    pub struct FiguresConfig {
        /// Length of the periods for which distances and stays are summed up.
        every: Duration = Key::parsed("`15m`, `30m`, `1h`", period_named).or("1h"),
        /// The figures of a period are due this long after its end. Those of a large fleet can take
        /// half a period more, or longer on full processors. Positions that come later cause a new
        /// revision.
        final_after: Duration = Key::measured(&DURATION, Duration::ZERO..=DAY).or("5m"),
    }
}

fn period_named(name: &str) -> Result<Duration, String> {
    match name {
        "15m" => Ok(Duration::from_mins(15)),
        "30m" => Ok(Duration::from_mins(30)),
        "1h" | "60m" => Ok(Duration::from_hours(1)),
        _ => Err("must be 15m, 30m or 1h".to_owned()),
    }
}

impl HistoryConfig {
    /// Reports an archive without a folder, and one that would never get a day.
    pub(super) fn check(&self, reader: &mut SettingsReader) {
        let detail = match self.archive_after {
            Some(_) if !reader.has_section("backup") => {
                "needs a folder for the archive: set backup.path, or remove this key"
            }
            Some(after) if after >= self.keep => {
                "must be shorter than history.keep, after which a day is deleted: raise history.keep"
            }
            _ => return,
        };
        reader.mistake("history.archive_after", detail.to_owned());
    }

    /// The rules of the history, as the log has them. `max_late` is that of `[geo]`.
    pub(super) fn rules(
        &self,
        figures: &FiguresConfig,
        max_late: Option<Duration>,
    ) -> log::HistoryRules {
        let ms = |duration: Duration| i64::try_from(duration.as_millis()).unwrap_or(i64::MAX);
        log::HistoryRules {
            keep_ms: ms(self.keep),
            // A repair needs the track around the late positions.
            max_late_ms: max_late.map(|max_late| ms(max_late.min(self.keep))),
            period_ms: ms(figures.every),
            final_after_ms: ms(figures.final_after),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use meridian_shard::history::DEFAULT_RULES;

    use crate::Config;

    #[test]
    fn an_archive_needs_a_folder_and_days_that_are_kept_long_enough() {
        let parse = |text: &str| Config::parse(text, Path::new(""), []);
        let mistake = |text: &str| format!("{:?}", parse(text).map(drop).unwrap_err());
        let archive = "[history]\narchive_after = \"90d\"\n";
        assert!(mistake(archive).contains("set backup.path"));
        let with_folder = format!("[backup]\npath = \"b\"\n{archive}");
        assert!(mistake(&with_folder).contains("raise history.keep"));
        let config = parse(&format!("{with_folder}keep = \"365d\"")).unwrap();
        assert_eq!(config.backup.unwrap().archive_after, Some(90 * super::DAY));
    }

    /// Nodes of release 0.2 name no rules, and must agree with a file that names none.
    #[test]
    fn the_defaults_are_the_rules_of_a_cluster_without_any() {
        let config = Config::parse("", Path::new(""), []).unwrap();
        let rules = config.history.rules(&config.figures, config.geo.max_late);
        assert_eq!(rules, DEFAULT_RULES);
    }
}
