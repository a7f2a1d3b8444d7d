//! One connection to Redis. Dropping it closes the socket, even if the server hangs.

use std::collections::HashMap;
use std::time::Duration;

use ::redis::aio::MultiplexedConnection;
use ::redis::{
    AsyncCommands as _, AsyncConnectionConfig, ErrorKind, RedisConnectionInfo, RedisError,
    RedisResult, Value,
};
use futures::future::select_ok;
use tokio::task::JoinHandle;

use super::RedisOptions;
use crate::sink::{Cursors, SinkError};
use crate::stream::{RemoteServer, read_secret, refused_by_tls};

/// Time that the other servers have to answer before the last one is asked again.
const LAST_SERVER_DELAY: Duration = Duration::from_secs(1);

pub(super) struct RedisConnection {
    pub(super) client: MultiplexedConnection,
    pub(super) server: RemoteServer,
    task: JoinHandle<()>,
}

impl Drop for RedisConnection {
    fn drop(&mut self) {
        // Without this, a server that hangs would keep the socket open until it responds.
        self.task.abort();
    }
}

impl RedisConnection {
    /// Maps an error of the client to a sink error.
    pub(super) fn failed(&self, error: &RedisError) -> SinkError {
        sink_error(&self.server, error)
    }

    /// Whether the server is a node of a cluster. Users without the right to ask may only use other
    /// servers.
    pub(super) async fn is_in_cluster(&self) -> Result<bool, SinkError> {
        let mut hello = ::redis::cmd("HELLO");
        let reply: RedisResult<HashMap<String, Value>> =
            hello.arg(2).query_async(&mut self.client.clone()).await;
        match reply {
            Ok(reply) => Ok(reply.get("mode") == Some(&Value::BulkString(b"cluster".to_vec()))),
            Err(error) if error.is_io_error() => Err(self.failed(&error)),
            // The server is older than Redis 6.
            Err(_) => Ok(false),
        }
    }

    /// Reads the cursors in the hash `key`.
    pub(super) async fn cursors(&self, key: &str) -> Result<Cursors, SinkError> {
        let found: RedisResult<HashMap<String, String>> = self.client.clone().hgetall(key).await;
        parse_cursors(key, found.map_err(|error| self.failed(&error))?)
    }
}

/// Parses the hash `key`, which has the next offset of each shard.
pub(super) fn parse_cursors(
    key: &str,
    found: HashMap<String, String>,
) -> Result<Cursors, SinkError> {
    let read = |(shard, next): (String, String)| match next.parse() {
        Ok(next) => Ok((shard, next)),
        Err(_) => Err(SinkError::Blocked(format!(
            "{key}: the cursor of {shard} is {next}, which is not a number"
        ))),
    };
    found.into_iter().map(read).collect()
}

/// Connects, authenticates and selects the database.
pub(super) async fn connect(
    options: &RedisOptions,
    server: &RemoteServer,
) -> Result<RedisConnection, SinkError> {
    let mut info = RedisConnectionInfo::default().set_db(options.database.into());
    if let Some(username) = &options.username {
        info = info.set_username(username);
    }
    if let Some(path) = &options.password_file {
        info = info.set_password(read_secret(path)?);
    }
    let stream = server.connect().await?;
    // The pipeline limits the time for a response.
    let config = AsyncConnectionConfig::new().set_response_timeout(None);
    let opened = MultiplexedConnection::new_with_config(&info, stream, config).await;
    let (client, drive) = opened.map_err(|error| sink_error(server, &error))?;
    let task = tokio::spawn(drive);
    Ok(RedisConnection {
        client,
        server: server.clone(),
        task,
    })
}

/// Connects to the first of these servers that answers. Asks the server `last` after the others.
pub(super) async fn connect_any<'a>(
    options: &RedisOptions,
    servers: impl Iterator<Item = &'a RemoteServer>,
    last: Option<&str>,
) -> Result<RedisConnection, SinkError> {
    let attempts = servers.map(|server| {
        Box::pin(async move {
            if last == Some(&*server.to_string()) {
                tokio::time::sleep(LAST_SERVER_DELAY).await;
            }
            connect(options, server).await
        })
    });
    let (first, _others) = select_ok(attempts).await?;
    Ok(first)
}

fn sink_error(server: &RemoteServer, error: &RedisError) -> SinkError {
    let message = format!("{server}: {error}");
    // The client keeps no cause, and errors from a script contain the server's error code only in
    // their text.
    let code = error.code().unwrap_or_default();
    let mentions = |phrases: &[&str]| {
        let mut phrases = phrases.iter();
        phrases.any(|phrase| code == *phrase || message.contains(phrase))
    };
    if error.is_io_error() && mentions(&["received fatal alert"]) {
        return refused_by_tls(&message);
    }
    if error.kind() == ErrorKind::AuthenticationFailed
        || mentions(&["WRONGPASS", "NOAUTH", "NOPERM", "invalid password"])
        // Redis 7.0 has no code for the missing rights of a script.
        || mentions(&["The user executing the script can't"])
    {
        return SinkError::Blocked(format!(
            "{message}; check username, password_file and the rights of the user (docs/sinks/redis.md lists them)"
        ));
    }
    if mentions(&["WRONGTYPE"]) {
        return SinkError::Blocked(format!(
            "{message}; another application uses a key of this sink: set another prefix"
        ));
    }
    if mentions(&["CROSSSLOT", "MOVED", "non local key"]) {
        return SinkError::Blocked(format!(
            "{message}; the server belongs to a cluster, but does not say so: allow the user +hello"
        ));
    }
    if mentions(&["SELECT is not allowed in cluster mode"]) {
        return SinkError::Blocked(format!(
            "{message}; a cluster has only the database 0: remove the number from url"
        ));
    }
    SinkError::Retry(message)
}
