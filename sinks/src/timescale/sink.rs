//! The PostgreSQL sink.

use std::time::{Duration, Instant};

use futures::future::join;

use super::TimescaleOptions;
use super::additions::Additions;
use super::connection::{PostgresConnection, connect};
use super::extensions::Extensions;
use super::failure::sink_error;
use super::rows::Way;
use super::schema::{add_messages, apply, extend, migrate};
use super::trial::try_writes;
use super::write::{check_types, insert, move_cursors, move_to_dead_letters};
use crate::dead_letters::DeadLetterBudget;
use crate::sink::{
    Confirmed, Content, Cursors, DestinationScope, Record, Sink, SinkError, take_open,
};

/// Pause before the sink tries again to create additions that the database has refused.
const CREATE_INTERVAL: Duration = Duration::from_secs(60);

/// Writes events to PostgreSQL, exactly once.
pub struct TimescaleSink {
    options: TimescaleOptions,
    allowance: DeadLetterBudget,
    open: Option<OpenPostgres>,
    /// Names the features, tables and rights that the database lacks, and the remedy.
    notice: Option<String>,
}

struct OpenPostgres {
    connection: PostgresConnection,
    /// The cursors as stored in the database.
    cursors: Cursors,
    /// The table of messages is ready. It is created for the first message.
    has_messages: bool,
    /// A transaction with cursors was committed on this connection.
    has_written: bool,
    /// Notices about the features of extensions that are missing.
    missing_features: Vec<String>,
    additions: Additions,
    /// Time of the last attempt to create the additions.
    tried_at: Instant,
}

impl TimescaleSink {
    /// Creates a sink for the database in `options`. Nothing is opened or written before
    /// [`Sink::open`].
    #[must_use]
    pub fn new(options: TimescaleOptions) -> Self {
        TimescaleSink {
            allowance: DeadLetterBudget::new(options.dead_letters_max),
            options,
            open: None,
            notice: None,
        }
    }

    /// Updates the notice, and logs a new one.
    fn report(&mut self, missing_features: &[String], additions: &Additions) {
        // The additions are last, because their notice ends with statements to copy.
        let mut notices = missing_features.to_vec();
        notices.extend(additions.notice());
        let notice = (!notices.is_empty()).then(|| notices.join("; "));
        if notice.is_some() && notice != self.notice {
            tracing::warn!(sink = %self.options.sink, notice, "The database lacks features, tables or rights");
        }
        self.notice = notice;
    }
}

impl OpenPostgres {
    /// Creates the tables that the batch needs, and from time to time the missing additions.
    async fn provide(
        &mut self,
        batch: &[Record],
        options: &TimescaleOptions,
    ) -> Result<(), SinkError> {
        let is_message = |record: &Record| matches!(record.content, Content::Message(_));
        if !self.has_messages && batch.iter().any(is_message) {
            let refused = add_messages(&mut self.connection, options).await?;
            self.missing_features.extend(refused);
            self.has_messages = true;
        }
        if !self.additions.is_complete() && self.tried_at.elapsed() >= CREATE_INTERVAL {
            self.additions = create_additions(&mut self.connection).await?;
            self.tried_at = Instant::now();
        }
        Ok(())
    }
}

async fn create_additions(connection: &mut PostgresConnection) -> Result<Additions, SinkError> {
    let error = |error| sink_error(&error);
    let mut work = connection.begin().await.map_err(error)?;
    let additions = Additions::create(&mut work).await.map_err(error)?;
    work.commit().await.map_err(error)?;
    Ok(additions)
}

impl Sink for TimescaleSink {
    const KIND: &'static str = "timescale";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;
    const KEEPS_TABLES_RIGHT: bool = true;

    async fn open(&mut self, _shards: &[String]) -> Result<Cursors, SinkError> {
        self.open = None;
        let mut connection = connect(&self.options).await?;
        migrate(&mut connection, &self.options).await?;
        let additions = create_additions(&mut connection).await?;
        let missing_features = extend(&mut connection, &self.options).await?;
        self.report(&missing_features, &additions);
        let error = |error| sink_error(&error);
        let work = connection.begin().await.map_err(error)?;
        check_types(&work, &additions, false).await?;
        let select = "select shard, next_offset from meridian_cursors where sink = $1";
        let mut cursors = Cursors::new();
        for row in work
            .query(select, &[&self.options.sink])
            .await
            .map_err(error)?
        {
            let next = u64::try_from(row.get::<_, i64>(1))
                .map_err(|_| SinkError::Blocked("meridian_cursors has a negative offset".into()))?;
            cursors.insert(row.get(0), next);
        }
        // The rows are dropped now. They keep their prepared statement, which must end before the
        // transaction.
        work.commit().await.map_err(error)?;
        self.open = Some(OpenPostgres {
            connection,
            cursors: cursors.clone(),
            has_messages: false,
            has_written: false,
            missing_features,
            additions,
            tried_at: Instant::now(),
        });
        Ok(cursors)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let mut open = take_open(&mut self.open)?;
        open.provide(batch, &self.options).await?;
        let error = |error| sink_error(&error);
        let settings = open.connection.settings();
        let mut work = open.connection.transaction().await.map_err(error)?;
        // Move the cursors first. Their row locks make other writers with the same sink name wait.
        let moved = move_cursors(&work, &self.options.sink, &open.cursors, cursors);
        // Both are sent in this order, without a wait for the first answer.
        let (set, moved) = join(work.batch_execute(&settings), moved).await;
        set.map_err(error)?;
        moved?;
        if !open.additions.is_complete() {
            // An administrator or another node may have added them.
            open.additions = Additions::read(&work).await.map_err(error)?;
        }
        self.report(&open.missing_features, &open.additions);
        // A replay moves no cursor, and its rows usually exist already.
        let way = if *cursors == open.cursors {
            Way::Staged
        } else {
            Way::Straight
        };
        let dead = insert(&mut work, batch, way, &open.additions, &self.allowance).await?;
        let accepted = batch.len() - dead.len();
        let reason = dead.first().map_or("", |(_, reason)| reason);
        self.allowance.check(dead.len(), accepted, reason)?;
        // Also if all rows were refused, because a wrong type can be the reason.
        if !batch.is_empty() {
            // The types cannot change before the end of the transaction, because it has locked the
            // tables.
            check_types(&work, &open.additions, open.has_messages).await?;
        }
        for (record, reason) in &dead {
            let moved = move_to_dead_letters(&work, &self.options.sink, record, reason).await;
            moved.map_err(error)?;
        }
        work.commit().await.map_err(error)?;
        self.allowance.spend(dead.len(), accepted);
        let dead_letters = dead.len() as u64;
        open.cursors.clone_from(cursors);
        open.has_written = true;
        self.open = Some(open);
        Ok(Confirmed {
            dead_letters,
            unsent: 0,
        })
    }

    /// A replica that takes over may lack the last transactions, so the cursors are read again
    /// without a wait for the next event. A connection that has written nothing is not replaced:
    /// some providers close it to suspend an idle database.
    async fn idle(&mut self) -> SinkError {
        match &mut self.open {
            Some(open) if open.has_written => open.connection.closed().await,
            _ => std::future::pending().await,
        }
        self.open = None;
        SinkError::Retry("the connection to the database was closed".into())
    }

    fn resumed(&mut self) {
        self.allowance.renew();
    }

    fn notice(&self) -> Option<String> {
        self.notice.clone()
    }

    async fn test(&self) -> Result<String, SinkError> {
        let error = |error| sink_error(&error);
        let mut connection = connect(&self.options).await?;
        let mut work = connection.begin().await.map_err(error)?;
        let ask = "select version(), has_schema_privilege(current_schema(), 'create'), \
                   to_regclass('meridian_migrations') is not null";
        let (version, may_create, is_made): (String, bool, bool) = {
            // A row keeps its prepared statement, which must end before the transaction.
            let row = work.query_one(ask, &[]).await.map_err(error)?;
            (row.get(0), row.get(1), row.get(2))
        };
        if !may_create && !is_made {
            let message = "the tables do not exist, and the user may not create them: grant create on schema public";
            return Err(SinkError::Blocked(message.into()));
        }
        apply(&work).await?;
        let additions = Additions::create(&mut work).await.map_err(error)?;
        let rejected = try_writes(&mut work, &self.options, &additions).await?;
        let extensions = Extensions::read(&work).await.map_err(error)?;
        work.rollback().await.map_err(error)?;
        let tables = if is_made { "exist" } else { "can be created" };
        let rows = match rejected {
            None => "accept rows".to_owned(),
            Some(reason) => format!("reject the row of this test: {reason}"),
        };
        let mut parts = vec![format!(
            "{version} answers; the tables {tables}, and {rows}"
        )];
        parts.extend(extensions.notice(&self.options));
        parts.extend(additions.notice());
        Ok(parts.join("; "))
    }
}
