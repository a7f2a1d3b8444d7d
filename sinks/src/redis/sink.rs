//! The Redis sink.

use futures::future::try_join_all;
use meridian_proto::sink::v1::Message;

use super::cluster::RedisCluster;
use super::command::{RedisCommand, Script};
use super::connection::{
    RedisConnection, check_moved, connect_any, parse_cursors, read_cursors, unexpected,
};
use super::positions::{NewestPosition, RedisRow, TenantOf, newest};
use super::{RedisOptions, messages, trial};
use crate::clock::now_ms;
use crate::sink::{
    Confirmed, Content, Cursors, DestinationScope, Record, Sink, SinkError, moved_cursors,
    take_open,
};
use crate::stream::RemoteServer;

/// Keeps the last position of every device and the last message of every topic in Redis.
pub struct RedisSink {
    options: RedisOptions,
    script: Script,
    open: Option<OpenRedis>,
    /// The masters of the cluster at the last open. They are asked, too, if the configured nodes do
    /// not answer.
    masters: Vec<RemoteServer>,
    /// The node that was asked for the masters at the last open. It may have lost its cluster, so
    /// the others are asked first.
    asked: Option<String>,
    tenant_of: Box<TenantOf>,
}

enum OpenRedis {
    Server {
        connection: RedisConnection,
        /// The cursors as stored on the server.
        cursors: Cursors,
    },
    Cluster(Box<RedisCluster>),
}

impl RedisSink {
    /// Creates a sink for the server in `options`. Nothing is opened or written before
    /// [`Sink::open`].
    #[must_use]
    pub fn new(options: RedisOptions) -> Self {
        RedisSink {
            options,
            script: Script::new(include_str!("write.lua")),
            open: None,
            masters: Vec::new(),
            asked: None,
            tenant_of: Box::new(|_| None),
        }
    }

    /// Keeps equal names of different tenants apart. `tenant_of` returns the tenant in the name of
    /// a region.
    #[must_use]
    pub fn with_tenants(
        self,
        tenant_of: impl Fn(&str) -> Option<&str> + Send + Sync + 'static,
    ) -> Self {
        let tenant_of = Box::new(tenant_of);
        RedisSink { tenant_of, ..self }
    }

    /// Writes the last messages of topics, each with one key. Repeated and older messages change
    /// nothing. The cursors can therefore follow in another step.
    async fn write_messages(&mut self, messages: &[&Message]) -> Result<(), SinkError> {
        let open = take_open(&mut self.open)?;
        let now_ms = now_ms();
        let mut writes = Vec::with_capacity(messages.len());
        for message in messages {
            let key = self.options.message_key(&message.topic);
            let arguments = messages::arguments(message, self.options.ttl, now_ms);
            let open = &open;
            writes.push(async move {
                match open {
                    OpenRedis::Server { connection, .. } => {
                        let call = messages::SCRIPT.call(&[&key]).with(arguments);
                        connection.run(&messages::SCRIPT, &call).await.map(drop)
                    }
                    OpenRedis::Cluster(cluster) => cluster.write_message(&key, &arguments).await,
                }
            });
        }
        try_join_all(writes).await?;
        self.open = Some(open);
        Ok(())
    }

    /// Connects to the server, or to the cluster that it belongs to. `asked` is as in the sink.
    async fn connect(&self, asked: &mut Option<String>) -> Result<OpenRedis, SinkError> {
        let configured = &self.options.servers;
        let servers = configured.iter().chain(&self.masters);
        let connection = connect_any(&self.options, servers, asked.as_deref()).await?;
        if connection.is_in_cluster {
            *asked = Some(connection.server.to_string());
            let cluster = RedisCluster::open(&self.options, &connection).await?;
            return Ok(OpenRedis::Cluster(Box::new(cluster)));
        }
        if configured.len() > 1 {
            return Err(SinkError::Blocked(format!(
                "{} belongs to no cluster: url must name only one server",
                connection.server
            )));
        }
        let key = self.options.cursors_key();
        let cursors = parse_cursors(&key, connection.call(&read_cursors(&key)).await?)?;
        Ok(OpenRedis::Server {
            connection,
            cursors,
        })
    }

    /// Writes positions and cursors to the server or to the cluster.
    async fn write_positions(
        &mut self,
        newest: &[NewestPosition<'_>],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let mut open = take_open(&mut self.open)?;
        match &mut open {
            OpenRedis::Server {
                connection,
                cursors: stored,
            } => {
                let written = self.write_to_server(connection, stored, newest, cursors);
                written.await?;
            }
            OpenRedis::Cluster(cluster) => cluster.write(newest, cursors, now_ms()).await?,
        }
        self.open = Some(open);
        Ok(Confirmed::default())
    }

    /// Writes positions and cursors with one script.
    async fn write_to_server(
        &self,
        connection: &RedisConnection,
        stored: &mut Cursors,
        newest: &[NewestPosition<'_>],
        cursors: &Cursors,
    ) -> Result<(), SinkError> {
        let moved = moved_cursors(stored, cursors);
        let mut call = self.call(now_ms(), moved.len());
        for (shard, next) in &moved {
            let seen = stored.get(shard).map(u64::to_string);
            call = call.with([shard, &seen.unwrap_or_default(), &next.to_string()]);
        }
        for &of in newest {
            call = call.with(RedisRow::new(of, self.options.ttl).arguments());
        }
        check_moved(connection.run(&self.script, &call).await?)?;
        stored.extend(moved);
        Ok(())
    }

    /// A call of `write.lua`, without its `cursor_count` cursors and the positions.
    fn call(&self, now_ms: i64, cursor_count: usize) -> RedisCommand {
        let call = self.script.call(&[&self.options.cursors_key()]);
        call.with([
            &self.options.prefix,
            &now_ms.to_string(),
            &cursor_count.to_string(),
        ])
    }
}

impl Sink for RedisSink {
    const KIND: &'static str = "redis";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, _shards: &[String]) -> Result<Cursors, SinkError> {
        self.open = None;
        let mut asked = self.asked.take();
        let open = self.connect(&mut asked).await;
        self.asked = asked;
        let open = open?;
        let cursors = match &open {
            OpenRedis::Server { cursors, .. } => cursors.clone(),
            OpenRedis::Cluster(cluster) => {
                self.masters = cluster.servers();
                cluster.cursors()
            }
        };
        self.open = Some(open);
        Ok(cursors)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let messages = messages::newest(batch);
        if !messages.is_empty() {
            self.write_messages(&messages).await?;
        }
        let events = batch.iter().filter_map(|record| match &record.content {
            Content::Event(event) => Some(event),
            Content::Message(_) | Content::Correction(_) | Content::Figures(_) => None,
        });
        let newest = newest(events, &*self.tenant_of);
        Box::pin(self.write_positions(&newest, cursors)).await
    }

    async fn test(&self) -> Result<String, SinkError> {
        let connection = match self.connect(&mut None).await? {
            OpenRedis::Cluster(cluster) => {
                cluster.try_writes().await?;
                return Ok(format!(
                    "the cluster answers with {} masters, and they accept writes; this sink has cursors of {} shards there",
                    cluster.servers().len(),
                    cluster.cursors().len()
                ));
            }
            OpenRedis::Server { connection, .. } => connection,
        };
        let count = RedisCommand::new("HLEN").with([self.options.cursors_key()]);
        let known = connection.call(&count).await?.into_text();
        let known = known.ok_or_else(|| unexpected("HLEN"))?;
        // Without data, the script of the sink writes nothing. But the call needs the rights to
        // load scripts and to run them by their hash, as the writes of the sink do.
        connection.run(&self.script, &self.call(0, 0)).await?;
        let key = format!("{}{}", self.options.prefix, trial::NAME);
        connection.call(&trial::command(&key)).await?;
        Ok(format!(
            "the server answers and accepts writes; this sink has cursors of {known} shards there"
        ))
    }
}
