//! Writes figures. A row is replaced only by a higher revision, so their order does not matter.

use std::collections::BTreeMap;

use meridian_proto::v1::Figures;
use tokio_postgres::{Error, Transaction};

use super::rows::{FIGURES, Parameter, SqlRow, sql_type};

/// Rows in one statement, which can have 65,535 values.
const STATEMENT_ROWS_MAX: usize = 500;

/// Inserts figures, or replaces their lower revisions.
pub(super) async fn upsert_figures(
    work: &Transaction<'_>,
    all: &[(&Figures, &SqlRow<'_>)],
) -> Result<(), Error> {
    // A statement may change a row only once. With sorted rows, two writers cannot deadlock.
    let mut highest = BTreeMap::new();
    for &(of, row) in all {
        let key = (
            &of.device,
            &of.fence_id,
            of.starts_ms,
            &of.region,
            &of.shard,
        );
        let kept = highest.entry(key).or_insert((of, row));
        if of.revision > kept.0.revision {
            *kept = (of, row);
        }
    }
    for (subject, is_of_device) in [("device", true), ("fence_id", false)] {
        let chosen = highest
            .values()
            .filter(|(of, _)| of.device.is_some() == is_of_device);
        let rows: Vec<&SqlRow<'_>> = chosen.map(|(_, row)| *row).collect();
        for rows in rows.chunks(STATEMENT_ROWS_MAX) {
            let cells = rows
                .iter()
                .flat_map(|row| row.iter().zip(FIGURES.columns()));
            let values =
                cells.map(|(value, column)| -> Parameter<'_> { (value, sql_type(column)) });
            let values: Vec<Parameter<'_>> = values.collect();
            work.execute_typed(&upsert(subject, rows.len()), &values)
                .await?;
        }
    }
    Ok(())
}

/// Returns the statement for `rows` rows that have a value in the column `subject`.
fn upsert(subject: &str, rows: usize) -> String {
    let names: Vec<&str> = FIGURES.columns().iter().map(|column| column.name).collect();
    let places: Vec<String> = (1..=rows * names.len())
        .map(|at| format!("${at}"))
        .collect();
    let rows: Vec<String> = places
        .chunks(names.len())
        .map(|row| row.join(", "))
        .collect();
    format!(
        "insert into figures ({columns}) values ({}) \
         on conflict ({subject}, starts, region, shard) where {subject} is not null \
         do update set ({columns}) = (excluded.{}) where excluded.revision > figures.revision",
        rows.join("), ("),
        names.join(", excluded."),
        columns = names.join(", "),
    )
}
