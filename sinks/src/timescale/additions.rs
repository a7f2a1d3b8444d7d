//! The additions to the tables of the first migration: trips and vehicles in `alerts`,
//! `corrections`, `figures`.
//!
//! They are no migration for two reasons. Sinks of release 0.2 stop at a migration that they do
//! not know, and must continue during an upgrade. And a user that may only insert rows must
//! continue, too: the sink then writes what the tables can take, and its notice has the statements
//! for the rest.

use meridian_events::columns::Column;
use tokio_postgres::{Error, Transaction};

use super::failure::error_text;
use super::rows::{ALERTS, CORRECTIONS, FIGURES, FIRST_ALERTS, SqlTable};
use super::schema::LOCK;
use crate::sink::Content;

const ALERT_COLUMNS_SQL: &str = "alter table alerts \
    add column if not exists trip_started_ts timestamptz, \
    add column if not exists trip_m double precision, \
    add column if not exists vehicle_name text, add column if not exists vehicle_plate text, \
    add column if not exists vehicle_group text, add column if not exists vehicle_driver text;";

/// Whether logical replication allows a delete in `alerts`, which has no primary key.
const ALLOWS_DELETE: &str = "(select relreplident in ('f', 'i') \
    or exists (select from pg_index where indrelid = c.oid and indisprimary) \
    or not exists (select from pg_publication_tables t join pg_publication p using (pubname) \
        where pubdelete and tablename = relname \
        and quote_ident(schemaname) = relnamespace::regnamespace::text) \
    from pg_class c where c.oid = 'alerts'::regclass)";

/// Longest wait for the lock of a table, milliseconds. All other users of the table wait, too.
const LOCK_WAIT_MS: u32 = 500;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Addition {
    AlertColumns,
    Corrections,
    Figures,
}

/// Statements that meet a requirement.
#[derive(Debug, Clone, PartialEq, Eq)]
enum SchemaRemedy {
    /// The sink tries these itself.
    Create(&'static str),
    /// Rights on a table, such as `select on alerts`.
    Grant(&'static str),
    /// Only an administrator may decide on these.
    Advise(String),
}

/// Returns what each addition requires: a condition in SQL, and the remedy if it does not hold.
fn requirements() -> Vec<(Addition, String, SchemaRemedy)> {
    use Addition::{AlertColumns, Corrections, Figures};
    use SchemaRemedy::{Advise, Create, Grant};
    let added = &ALERTS.columns()[FIRST_ALERTS.columns().len()..];
    let may_insert = "has_column_privilege(attrelid, attnum, 'insert')";
    let mut all = vec![
        (
            AlertColumns,
            has_columns("alerts", added, "true"),
            Create(ALERT_COLUMNS_SQL),
        ),
        (
            AlertColumns,
            has_columns("alerts", added, may_insert),
            Grant("insert on alerts"),
        ),
    ];
    for (addition, table, sql) in [
        (Corrections, CORRECTIONS, include_str!("corrections.sql")),
        (Figures, FIGURES, include_str!("figures.sql")),
    ] {
        let (name, fits) = (table.name, has_columns(table.name, table.columns(), "true"));
        // The operator may have a table of the same name.
        let is_free = format!("(to_regclass('{name}') is null or {fits})");
        let rename = format!("alter table {name} rename to {name}_own;");
        all.extend([
            (addition, is_free, Advise(rename)),
            (addition, fits, Create(sql)),
        ]);
    }
    for (addition, grant) in [
        (Corrections, "select, insert on corrections"),
        (Corrections, "select, delete on alerts"),
        (Figures, "select, insert, update on figures"),
    ] {
        all.push((addition, has_rights(grant), Grant(grant)));
    }
    let identify = "alter table alerts replica identity full;".to_owned();
    all.push((Corrections, ALLOWS_DELETE.to_owned(), Advise(identify)));
    all
}

/// The condition that a table has these columns, and that `each` holds for them.
fn has_columns(table: &str, columns: &[Column], each: &str) -> String {
    let names: Vec<&str> = columns.iter().map(|column| column.name).collect();
    format!(
        "(select count(*) = {} from pg_attribute where attrelid = to_regclass('{table}') \
         and attname in ('{}') and {each})",
        names.len(),
        names.join("', '")
    )
}

/// The condition that the user has all rights of a [`SchemaRemedy::Grant`].
fn has_rights(grant: &str) -> String {
    let (rights, table) = grant.split_once(" on ").expect("a grant names its table");
    let has = |right| format!("has_table_privilege(to_regclass('{table}'), '{right}')");
    let all: Vec<String> = rights.split(", ").map(has).collect();
    format!("coalesce({}, false)", all.join(" and "))
}

/// The additions that the sink can use in one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Additions {
    /// The database user, quoted for SQL.
    user: String,
    unmet: Vec<(Addition, SchemaRemedy)>,
}

impl Additions {
    /// Asks the database, with one statement.
    pub(super) async fn read(work: &Transaction<'_>) -> Result<Self, Error> {
        let requirements = requirements();
        let conditions: Vec<&str> = requirements.iter().map(|(_, holds, _)| &**holds).collect();
        let ask = format!(
            "select quote_ident(current_user), array[{}]",
            conditions.join(", ")
        );
        let rows = work.query_typed(&ask, &[]).await?;
        let holds: Vec<bool> = rows[0].get(1);
        let unmet = requirements
            .into_iter()
            .zip(holds)
            .filter(|(_, holds)| !holds);
        Ok(Additions {
            user: rows[0].get(0),
            unmet: unmet
                .map(|((addition, _, remedy), _)| (addition, remedy))
                .collect(),
        })
    }

    /// Creates the missing additions as far as the database allows it. Nodes take turns.
    pub(super) async fn create(work: &mut Transaction<'_>) -> Result<Self, Error> {
        work.batch_execute(&format!("select pg_advisory_xact_lock({LOCK})"))
            .await?;
        let found = Self::read(work).await?;
        if found.is_complete() {
            return Ok(found);
        }
        for (addition, remedy) in found.unmet {
            let SchemaRemedy::Create(sql) = remedy else {
                continue;
            };
            let sql = format!(
                "set local lock_timeout = {LOCK_WAIT_MS}; {sql} \
                 select set_config('lock_timeout', current_setting('statement_timeout'), true)"
            );
            let savepoint = work.transaction().await?;
            match savepoint.batch_execute(&sql).await {
                Ok(()) => savepoint.commit().await?,
                // The sink would skip events, although the next attempt can succeed. Columns are
                // different: a long query of `alerts` must not delay all events.
                Err(error) if addition != Addition::AlertColumns && is_temporary(&error) => {
                    return Err(error);
                }
                Err(error) => {
                    let error = error_text(&error);
                    tracing::debug!(?addition, error, "Could not extend the tables");
                    savepoint.rollback().await?;
                }
            }
        }
        Self::read(work).await
    }

    pub(super) fn is_complete(&self) -> bool {
        self.unmet.is_empty()
    }

    fn has(&self, addition: Addition) -> bool {
        self.unmet.iter().all(|(of, _)| *of != addition)
    }

    pub(super) fn has_corrections(&self) -> bool {
        self.has(Addition::Corrections)
    }

    /// Whether the database has a place for this content.
    pub(super) fn takes(&self, content: &Content) -> bool {
        match content {
            Content::Correction(_) => self.has_corrections(),
            Content::Figures(_) => self.has(Addition::Figures),
            Content::Event(_) | Content::Message(_) => true,
        }
    }

    /// The table of alerts, with the columns that the sink can write.
    pub(super) fn alerts(&self) -> SqlTable {
        if self.has(Addition::AlertColumns) {
            ALERTS
        } else {
            FIRST_ALERTS
        }
    }

    /// The table of alerts, and the added tables that the sink can write.
    pub(super) fn tables(&self) -> Vec<SqlTable> {
        let mut tables = vec![self.alerts()];
        tables.extend(self.has_corrections().then_some(CORRECTIONS));
        tables.extend(self.has(Addition::Figures).then_some(FIGURES));
        tables
    }

    /// Says what is not stored, and ends with the statements that change that.
    pub(super) fn notice(&self) -> Option<String> {
        let names = [
            (Addition::AlertColumns, "the trips and vehicles of alerts"),
            (Addition::Corrections, "corrections"),
            (Addition::Figures, "figures"),
        ];
        let lacking = names
            .into_iter()
            .filter(|(addition, _)| !self.has(*addition));
        let lacking: Vec<&str> = lacking.map(|(_, name)| name).collect();
        let statement = |(_, remedy): &(Addition, SchemaRemedy)| match remedy {
            SchemaRemedy::Create(sql) => in_one_line(sql),
            SchemaRemedy::Grant(rights) => format!("grant {rights} to {};", self.user),
            SchemaRemedy::Advise(sql) => sql.clone(),
        };
        let statements: Vec<String> = self.unmet.iter().map(statement).collect();
        (!self.is_complete()).then(|| {
            format!(
                "positions and alerts are stored, but not {}. `meridian sink replay` brings \
                 skipped events after the owner of the tables has run: {}",
                lacking.join(", "),
                statements.join(" ")
            )
        })
    }
}

/// Whether the error is a lost connection, a deadlock, a lack of resources or a time limit.
fn is_temporary(error: &Error) -> bool {
    let classes = ["08", "40", "53", "55", "57", "58"];
    error
        .code()
        .is_none_or(|code| classes.iter().any(|class| code.code().starts_with(class)))
}

/// Returns statements without their comments and line breaks.
fn in_one_line(sql: &str) -> String {
    let code = sql.lines().filter_map(|line| line.split("--").next());
    let words: Vec<&str> = code.flat_map(str::split_whitespace).collect();
    words.join(" ")
}
