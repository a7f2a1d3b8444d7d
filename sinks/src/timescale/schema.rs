//! The database schema: numbered migrations, and optional parts for extensions.

use std::time::Duration;

use tokio_postgres::Transaction;

use super::TimescaleOptions;
use super::connection::PostgresConnection;
use super::extensions::{Edition, Extensions};
use super::failure::{error_text, sink_error};
use crate::sink::SinkError;

/// Migrations in order; the first has number 1. A released migration is never changed.
const MIGRATIONS: [(&str, &str); 1] = [("tables", include_str!("migrations/0001_tables.sql"))];

/// The table of messages. It is no migration, because only a sink with topics needs it: the sinks
/// of release 0.1 can continue with the other tables.
const MESSAGES: &str = include_str!("messages.sql");

/// Key of the advisory lock for schema changes: `MERIDIAN` in ASCII.
pub(super) const LOCK: i64 = 0x4d45_5249_4449_414e;

/// Updates the schema to this version.
pub(super) async fn migrate(
    connection: &mut PostgresConnection,
    options: &TimescaleOptions,
) -> Result<(), SinkError> {
    let error = |error| sink_error(&error);
    let work = connection.begin().await.map_err(error)?;
    let applied = apply(&work).await?;
    work.commit().await.map_err(error)?;
    for (number, name) in applied {
        tracing::info!(sink = %options.sink, number, name, "Migrated the tables of the database");
    }
    Ok(())
}

/// Applies the missing migrations, and returns their numbers and names. Nodes that start at the
/// same time take turns.
pub(super) async fn apply(work: &Transaction<'_>) -> Result<Vec<(i32, &'static str)>, SinkError> {
    let error = |error| sink_error(&error);
    work.execute("select pg_advisory_xact_lock($1)", &[&LOCK])
        .await
        .map_err(error)?;
    let version = version(work).await.map_err(error)?;
    let known = MIGRATIONS.len();
    if version > known {
        return Err(SinkError::Blocked(format!(
            "the tables have version {version}, but this release supports only versions up to {known}: upgrade Meridian"
        )));
    }
    let mut applied = Vec::new();
    for (at, (name, sql)) in MIGRATIONS.iter().enumerate().skip(version) {
        let number = i32::try_from(at + 1).unwrap_or(i32::MAX);
        work.batch_execute(sql).await.map_err(error)?;
        let insert = "insert into meridian_migrations (version, name) values ($1, $2)";
        work.execute(insert, &[&number, name])
            .await
            .map_err(error)?;
        applied.push((number, *name));
    }
    Ok(applied)
}

async fn version(work: &Transaction<'_>) -> Result<usize, tokio_postgres::Error> {
    let there = "select to_regclass('meridian_migrations') is not null";
    if !work.query_one(there, &[]).await?.get::<_, bool>(0) {
        let create = "create table meridian_migrations (version integer primary key, name text not null, \
                      applied timestamptz not null default now())";
        work.batch_execute(create).await?;
    }
    let newest = "select coalesce(max(version), 0) from meridian_migrations";
    let version: i32 = work.query_one(newest, &[]).await?.get(0);
    Ok(usize::try_from(version).unwrap_or(0))
}

/// Sets up the features of installed extensions. Returns notices about the features that are
/// missing; rows are written all the same.
pub(super) async fn extend(
    connection: &mut PostgresConnection,
    options: &TimescaleOptions,
) -> Result<Vec<String>, SinkError> {
    let extensions = extensions(connection).await?;
    let mut notices = Vec::from_iter(extensions.notice(options));
    let mut steps = Vec::new();
    if extensions.has_postgis {
        // PostGIS first, because TimescaleDB does not add a computed column to a table with
        // compression.
        steps.push(("the column location", POSTGIS.to_owned()));
    }
    if extensions.timescaledb.is_some() {
        steps.push(("hypertables", hypertables(&EVENTS)));
    }
    if extensions.timescaledb == Some(Edition::Community) {
        if refreshed(options.retention).is_none() {
            let notice = "the retention is too short to keep the hours of positions_hourly: set \
                          retention to 4h or more";
            notices.push(notice.to_owned());
        }
        steps.extend(community_steps(options));
    }
    notices.extend(run_steps(connection, steps).await?);
    Ok(notices)
}

async fn extensions(connection: &mut PostgresConnection) -> Result<Extensions, SinkError> {
    let error = |error| sink_error(&error);
    let work = connection.begin().await.map_err(error)?;
    let extensions = Extensions::read(&work).await.map_err(error)?;
    work.commit().await.map_err(error)?;
    Ok(extensions)
}

/// Creates the table of messages if it is missing, and sets up its features. Returns notices about
/// the features that the database has refused.
pub(super) async fn add_messages(
    connection: &mut PostgresConnection,
    options: &TimescaleOptions,
) -> Result<Vec<String>, SinkError> {
    let created = async {
        let work = connection.begin().await?;
        let is_new = create_messages(&work).await?;
        work.commit().await?;
        Ok(is_new)
    };
    if created.await.map_err(|error| sink_error(&error))? {
        tracing::info!(sink = %options.sink, "Created the table of messages");
    }
    let Some(edition) = extensions(connection).await?.timescaledb else {
        return Ok(Vec::new());
    };
    let table = ["meridian_messages"];
    let mut steps = vec![("the hypertable of messages", hypertables(&table))];
    if edition == Edition::Community {
        if options.compress_after.is_some() {
            steps.push(("the compression of messages", compression(&table, "topic")));
        }
        steps.push((
            "the policies for messages",
            policy(
                "compression",
                "compress_after",
                options.compress_after,
                &table,
            ) + &policy("retention", "drop_after", options.retention, &table),
        ));
    }
    run_steps(connection, steps).await
}

/// Creates the table of messages if it is missing. Returns `false` if it exists.
pub(super) async fn create_messages(work: &Transaction<'_>) -> Result<bool, tokio_postgres::Error> {
    work.execute("select pg_advisory_xact_lock($1)", &[&LOCK])
        .await?;
    // Without this question, the user would need the right to create tables for ever.
    let ask = "select to_regclass('meridian_messages') is null";
    let is_missing: bool = work.query_one(ask, &[]).await?.get(0);
    if is_missing {
        work.batch_execute(MESSAGES).await?;
    }
    Ok(is_missing)
}

/// Adds the column only while the table is empty. The rewrite of a large table needs planning by an
/// operator.
const POSTGIS: &str = "do $$ begin
    if not exists (select from pg_attribute where attrelid = 'positions'::regclass and attname = 'location')
        and not exists (select from positions) then
        alter table positions add column location geography(Point, 4326)
            generated always as (st_setsrid(st_makepoint(lon, lat), 4326)::geography) stored;
        create index positions_location on positions using gist (location);
    end if;
end $$";

/// The part of `positions_hourly` that is computed again regularly begins at most this long ago.
/// Later fixes of earlier hours are not counted.
const REFRESH_WINDOW_MAX: Duration = Duration::from_secs(7 * 86_400);
/// It ends this long ago. TimescaleDB computes newer hours from the rows at each query.
const REFRESH_MARGIN: Duration = Duration::from_secs(60 * 60);
/// Distance of the refreshed part from dropped rows. A refresh of hours whose rows were dropped
/// deletes these hours.
const RETENTION_MARGIN: Duration = Duration::from_secs(60 * 60);
/// TimescaleDB requires two hours to refresh.
const REFRESH_WINDOW_MIN: Duration = Duration::from_secs(2 * 60 * 60);

/// Returns how long ago the refreshed part of `positions_hourly` may begin. `None` if the rows are
/// dropped so early that no hour can be refreshed.
fn refreshed(retention: Option<Duration>) -> Option<Duration> {
    let held = retention.map_or(REFRESH_WINDOW_MAX, |age| {
        age.saturating_sub(RETENTION_MARGIN)
    });
    Some(REFRESH_WINDOW_MAX.min(held)).filter(|start| *start >= REFRESH_MARGIN + REFRESH_WINDOW_MIN)
}

/// An SQL value of the type `interval`.
fn interval(age: Option<Duration>) -> String {
    age.map_or("null::interval".into(), |age| {
        format!("make_interval(secs => {})", age.as_secs())
    })
}

/// The tables of events.
const EVENTS: [&str; 2] = ["positions", "alerts"];

/// Names as a list of SQL texts.
fn quoted(tables: &[&str]) -> String {
    let quoted = tables.iter().map(|table| format!("'{table}'"));
    quoted.collect::<Vec<_>>().join(", ")
}

/// Sets the policy `kind` of the tables, and only where it differs. TimescaleDB cancels the running
/// job of a removed policy, and forgets the schedule that an administrator gave it.
fn policy(kind: &str, age: &str, after: Option<Duration>, tables: &[&str]) -> String {
    format!(
        "do $$ declare t text; job record; wanted interval := {}; begin
            foreach t in array array[{}] loop
                select job_id, config into job from timescaledb_information.jobs
                    where hypertable_schema = current_schema() and hypertable_name = t
                    and proc_name in ('policy_{kind}', replace('policy_{kind}', 'compression', 'columnstore'));
                if wanted is null and found then
                    perform remove_{kind}_policy(t::regclass);
                elsif wanted is not null and not found then
                    perform add_{kind}_policy(t::regclass, {age} => wanted);
                elsif (job.config->>'{age}')::interval <> wanted then
                    perform alter_job(job.job_id, config => jsonb_set(job.config, '{{{age}}}', to_jsonb(wanted)));
                end if;
            end loop;
        end $$;\n",
        interval(after),
        quoted(tables)
    )
}

/// Sets the refresh policy of `positions_hourly`. An existing one stays, except where it would
/// delete hours whose rows `retention` drops.
fn refresh_policy(retention: Option<Duration>) -> String {
    format!(
        "do $$ declare job record; held interval := {}; wanted interval := {}; begin
            select job_id, config into job from timescaledb_information.jobs
                where proc_name = 'policy_refresh_continuous_aggregate' and hypertable_name in (
                    select unnest(array[view_name, materialization_hypertable_name])
                    from timescaledb_information.continuous_aggregates
                    where view_schema = current_schema() and view_name = 'positions_hourly');
            if not found then
                if wanted is not null then
                    perform add_continuous_aggregate_policy('positions_hourly', start_offset => wanted,
                        end_offset => {}, schedule_interval => interval '30 minutes');
                end if;
            elsif held is not null and coalesce((job.config->>'start_offset')::interval >= held, true) then
                if wanted is null then
                    perform remove_continuous_aggregate_policy('positions_hourly');
                else
                    perform alter_job(job.job_id, config => jsonb_set(job.config, '{{start_offset}}', to_jsonb(wanted)));
                end if;
            end if;
        end $$;\n",
        interval(retention),
        interval(refreshed(retention)),
        interval(Some(REFRESH_MARGIN)),
    )
}

/// Converts empty tables to hypertables.
fn hypertables(tables: &[&str]) -> String {
    format!(
        "do $$ declare t text; begin
            foreach t in array array[{}] loop
                if not exists (select from timescaledb_information.hypertables
                        where hypertable_schema = current_schema() and hypertable_name = t) then
                    -- Refused while the table has rows: moving many is for a person to plan.
                    perform create_hypertable(t::regclass, 'time', chunk_time_interval => interval '1 day');
                end if;
            end loop;
        end $$",
        quoted(tables)
    )
}

/// Enables the compression of the tables, with rows of equal `segment` together. The settings of a
/// table with compressed chunks stay unchanged.
///
/// Only the view `hypertables` says in all versions of TimescaleDB whether compression is enabled:
/// `compression_settings` is deprecated since 2.24, and its successor lists every hypertable.
fn compression(tables: &[&str], segment: &str) -> String {
    let compress = |table: &&str| {
        format!(
            "alter table {table} set (timescaledb.compress, timescaledb.compress_segmentby = '{segment}', \
             timescaledb.compress_orderby = 'time desc');\n"
        )
    };
    let sql: String = tables.iter().map(compress).collect();
    format!(
        "do $$ begin if not exists (select from timescaledb_information.hypertables
            where compression_enabled and hypertable_schema = current_schema() and hypertable_name in ({})) then
         {sql} end if; end $$",
        quoted(tables)
    )
}

fn community_steps(options: &TimescaleOptions) -> Vec<(&'static str, String)> {
    let mut steps = Vec::new();
    if options.compress_after.is_some() {
        steps.push(("compression", compression(&EVENTS, "device")));
    }
    steps.push((
        "the compression policy",
        policy(
            "compression",
            "compress_after",
            options.compress_after,
            &EVENTS,
        ),
    ));
    steps.push(("the hourly aggregate", HOURLY.to_owned()));
    steps.push((
        // In one transaction: dropped rows must never be inside the refreshed part.
        "the retention policy",
        refresh_policy(options.retention)
            + &policy("retention", "drop_after", options.retention, &EVENTS),
    ));
    steps
}

/// Creates `positions_hourly`. Earlier releases created it without the newest hours, so it gets
/// them once. The comment records that, and keeps the choice of an administrator.
const HOURLY: &str = "do $$ begin
    if to_regclass('positions_hourly') is null then
        create materialized view positions_hourly
            with (timescaledb.continuous, timescaledb.materialized_only = false) as
            select device, region, time_bucket(interval '1 hour', time) as hour, count(*) as reports,
                sum(distance_m) as distance_m, max(coalesce(speed_mps, speed_calc_mps)) as speed_max_mps,
                last(lat, time) as lat, last(lon, time) as lon
            from positions group by device, region, hour
            with no data;
    elsif obj_description('positions_hourly'::regclass, 'pg_class') is null then
        alter materialized view positions_hourly set (timescaledb.materialized_only = false);
    end if;
    if obj_description('positions_hourly'::regclass, 'pg_class') is null then
        comment on view positions_hourly is 'Meridian: positions by device and hour, the newest hours included';
    end if;
end $$";

/// Runs each step in a transaction of its own, and returns a notice for each that the server has
/// refused. A lost connection is an error.
async fn run_steps(
    connection: &mut PostgresConnection,
    steps: Vec<(&'static str, String)>,
) -> Result<Vec<String>, SinkError> {
    let mut notices = Vec::new();
    for (name, sql) in steps {
        let done = async {
            let work = connection.begin().await?;
            work.execute("select pg_advisory_xact_lock($1)", &[&LOCK])
                .await?;
            work.batch_execute(&sql).await?;
            work.commit().await
        };
        match done.await {
            Err(error) if error.as_db_error().is_none() => return Err(sink_error(&error)),
            Err(error) => notices.push(format!("could not create {name}: {}", error_text(&error))),
            Ok(()) => {}
        }
    }
    Ok(notices)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_whose_rows_are_dropped_are_not_refreshed() {
        let hours = |count: u64| Some(Duration::from_secs(count * 3600));
        assert_eq!(refreshed(None), hours(168));
        assert_eq!(refreshed(hours(720)), hours(168));
        assert_eq!(refreshed(hours(72)), hours(71));
        assert_eq!(refreshed(hours(4)), hours(3));
        assert_eq!(refreshed(hours(3)), None);
    }
}
