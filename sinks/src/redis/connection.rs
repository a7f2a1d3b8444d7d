//! One connection to Redis: the login, and the meaning of its errors for the sink.

use std::time::Duration;

use futures::future::select_ok;

use super::RedisOptions;
use super::client::{Client, CommandError};
use super::command::{RedisCommand, Script};
use super::reply::RedisReply;
use crate::sink::{Cursors, SinkError};
use crate::stream::{RemoteServer, read_secret, refused_by_tls};

/// Time that the other servers have to answer before the last one is asked again.
const LAST_SERVER_DELAY: Duration = Duration::from_secs(1);

pub(super) struct RedisConnection {
    pub(super) client: Client,
    pub(super) server: RemoteServer,
    /// Whether the server is a node of a cluster. Users without the right to ask may only use other
    /// servers.
    pub(super) is_in_cluster: bool,
}

impl RedisConnection {
    /// Maps an error of the client to a sink error.
    pub(super) fn failed(&self, error: &CommandError) -> SinkError {
        sink_error(&self.server, error)
    }

    pub(super) async fn call(&self, command: &RedisCommand) -> Result<RedisReply, SinkError> {
        let reply = self.client.call(command).await;
        reply.map_err(|error| self.failed(&error))
    }

    /// Sends `call`, which runs `script`. Loads the script if the server lacks it.
    pub(super) async fn run(
        &self,
        script: &Script,
        call: &RedisCommand,
    ) -> Result<RedisReply, SinkError> {
        match self.client.call(call).await {
            Err(error) if error.after_code("NOSCRIPT").is_some() => {
                self.call(&script.load()).await?;
                self.call(call).await
            }
            reply => reply.map_err(|error| self.failed(&error)),
        }
    }
}

/// The error for a reply to `request` that has another form than the sink expects.
pub(super) fn unexpected(request: &str) -> SinkError {
    SinkError::Retry(format!(
        "the reply to {request} has an unexpected form: check that url names Redis or Valkey"
    ))
}

/// The command that reads the hash `key`, which has the next offset of each shard.
pub(super) fn read_cursors(key: &str) -> RedisCommand {
    RedisCommand::new("HGETALL").with([key])
}

/// Parses the reply to [`read_cursors`].
pub(super) fn parse_cursors(key: &str, reply: RedisReply) -> Result<Cursors, SinkError> {
    let texts = reply.into_texts().filter(|texts| texts.len() % 2 == 0);
    let texts = texts.ok_or_else(|| unexpected(&format!("HGETALL {key}")))?;
    let mut cursors = Cursors::new();
    for [shard, next] in texts.as_chunks().0 {
        let Ok(next) = next.parse() else {
            return Err(SinkError::Blocked(format!(
                "{key}: the cursor of {shard} is {next}, which is not a number"
            )));
        };
        cursors.insert(shard.clone(), next);
    }
    Ok(cursors)
}

/// Checks the reply of a script that moves cursors: the shard that had another cursor, if any.
pub(super) fn check_moved(reply: RedisReply) -> Result<(), SinkError> {
    match reply.into_text().as_deref() {
        Some("") => Ok(()),
        Some(shard) => Err(SinkError::Retry(format!(
            "another writer has moved the cursor of {shard}"
        ))),
        None => Err(unexpected("the script that moves the cursors")),
    }
}

/// Connects, authenticates and selects the database. Returns only when the server has answered.
pub(super) async fn connect(
    options: &RedisOptions,
    server: &RemoteServer,
) -> Result<RedisConnection, SinkError> {
    let password = options.password_file.as_deref().map(read_secret);
    let password = password.transpose()?;
    let client = Client::new(server.connect().await?);
    let failed = |error| sink_error(server, &error);
    if let Some(password) = &password {
        let logged_in = log_in(&client, options.username.as_deref(), password).await;
        logged_in.map_err(failed)?;
    }
    if options.database != 0 {
        let select = RedisCommand::new("SELECT").with([options.database.to_string()]);
        client.call(&select).await.map_err(failed)?;
    }
    Ok(RedisConnection {
        is_in_cluster: is_in_cluster(&client).await.map_err(failed)?,
        client,
        server: server.clone(),
    })
}

async fn log_in(client: &Client, user: Option<&str>, password: &str) -> Result<(), CommandError> {
    let auth =
        |user: Option<&str>| RedisCommand::new("AUTH").with(user.into_iter().chain([password]));
    let mut reply = client.call(&auth(user)).await;
    // A server that is older than Redis 6 has no users.
    if matches!(&reply, Err(CommandError::Refused(text)) if text.contains("number of arguments")) {
        reply = client.call(&auth(None)).await;
    }
    match reply {
        Ok(_) => Ok(()),
        Err(CommandError::Refused(text)) => {
            // The server's text may quote the password.
            check_open(client, text.replace(password, "…")).await?;
            Err(CommandError::Refused(
                "WRONGPASS the server refuses the login".to_owned(),
            ))
        }
        Err(lost) => Err(lost),
    }
}

async fn is_in_cluster(client: &Client) -> Result<bool, CommandError> {
    let wanted = [&b"mode"[..], b"cluster"].map(|text| RedisReply::Bytes(text.to_vec()));
    match client.call(&RedisCommand::new("HELLO").with(["2"])).await {
        Ok(RedisReply::Array(fields)) => Ok(fields.chunks(2).any(|field| field == wanted)),
        Ok(_) => Ok(false),
        // The server is older than Redis 6.
        Err(CommandError::Refused(text)) => check_open(client, text).await.map(|()| false),
        Err(lost) => Err(lost),
    }
}

/// Fails if `refusal` was not meant for the first command. A server that takes no more clients
/// sends an error unasked, and closes the connection.
async fn check_open(client: &Client, refusal: String) -> Result<(), CommandError> {
    match client.call(&RedisCommand::new("PING")).await {
        Err(CommandError::Lost(_)) => Err(CommandError::Lost(refusal)),
        Ok(_) | Err(CommandError::Refused(_)) => Ok(()),
    }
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

fn sink_error(server: &RemoteServer, error: &CommandError) -> SinkError {
    let message = format!("{server}: {error}");
    // Errors from a script may have the code in the middle of their text.
    let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| message.contains(phrase));
    if matches!(error, CommandError::Lost(_)) && mentions(&["received fatal alert"]) {
        return refused_by_tls(&message);
    }
    if mentions(&["WRONGPASS", "NOAUTH", "NOPERM", "invalid password"])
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
