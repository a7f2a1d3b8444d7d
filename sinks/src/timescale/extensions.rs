//! The extensions of the database, and the settings of the sink that have no effect with them.

use tokio_postgres::Transaction;

use super::TimescaleOptions;

/// An edition of TimescaleDB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Edition {
    /// Has hypertables, but no compression, no continuous aggregates and no policies.
    Apache,
    Community,
}

/// The installed extensions that this sink uses.
#[derive(Debug, Clone, Copy)]
pub(super) struct Extensions {
    pub(super) timescaledb: Option<Edition>,
    pub(super) has_postgis: bool,
}

impl Extensions {
    pub(super) async fn read(work: &Transaction<'_>) -> Result<Self, tokio_postgres::Error> {
        let select = "select exists (select from pg_extension where extname = 'timescaledb'), \
                      exists (select from pg_extension where extname = 'postgis'), \
                      current_setting('timescaledb.license', true)";
        let row = work.query_one(select, &[]).await?;
        let edition = match row.get::<_, Option<&str>>(2) {
            Some("apache") => Edition::Apache,
            _ => Edition::Community,
        };
        Ok(Extensions {
            timescaledb: row.get::<_, bool>(0).then_some(edition),
            has_postgis: row.get(1),
        })
    }

    /// Names the features that the database lacks, and the remedy.
    pub(super) fn notice(self, options: &TimescaleOptions) -> Option<String> {
        match self.timescaledb {
            Some(Edition::Community) => None,
            Some(Edition::Apache) => {
                let unused = match (options.compress_after, options.retention) {
                    (Some(_), Some(_)) => ", so compress_after and retention have no effect",
                    (Some(_), None) => ", so compress_after has no effect",
                    (None, Some(_)) => ", so retention has no effect",
                    (None, None) => "",
                };
                Some(format!(
                    "the Apache edition of TimescaleDB has no compression, no retention and no \
                     view positions_hourly{unused}: install the community edition if you need them"
                ))
            }
            // `compress_after` is on by default, so it does not show that TimescaleDB is expected.
            None => options.retention.map(|_| {
                "the database has no TimescaleDB, so retention has no effect: install its \
                 community edition, or delete old rows yourself"
                    .to_owned()
            }),
        }
    }
}
