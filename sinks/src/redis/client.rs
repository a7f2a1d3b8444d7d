//! Sends commands over one socket without waiting for the replies to earlier ones, and gives each
//! caller its reply. Dropping the client closes the socket, even if the server hangs.
//!
//! The sink needs a dozen commands. The crate `redis` would add a thirtieth to the first build.

use std::io;
use std::sync::{Arc, OnceLock};

use tokio::io::{AsyncWriteExt as _, BufReader, ReadHalf, WriteHalf};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::command::RedisCommand;
use super::reply::{RedisReply, closed, read_reply};
use crate::stream::RemoteStream;

type Stream = Box<dyn RemoteStream>;

/// Why a command has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum CommandError {
    /// The server has answered with this error, which begins with a code.
    #[error("{0}")]
    Refused(String),
    /// The connection has ended for this reason. The server may have run the command.
    #[error("{0}")]
    Lost(String),
}

impl CommandError {
    /// The text after `code`, if the server has refused the command with that code.
    pub(super) fn after_code(&self, code: &str) -> Option<&str> {
        match self {
            CommandError::Refused(text) => text.strip_prefix(code)?.strip_prefix(' '),
            CommandError::Lost(_) => None,
        }
    }
}

/// Commands that no other command may come between.
struct Request {
    bytes: Vec<u8>,
    /// One for each command.
    callers: Vec<ReplySender>,
}

type ReplySender = oneshot::Sender<RedisReply>;

/// See the module.
pub(super) struct Client {
    /// The sink writes one batch at a time, which limits the requests here.
    requests: mpsc::UnboundedSender<Request>,
    /// Why the connection has ended. It is set before any caller learns of the end.
    end: Arc<OnceLock<String>>,
    task: JoinHandle<()>,
}

impl Drop for Client {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Client {
    pub(super) fn new(stream: Stream) -> Self {
        let (requests, mut unsent) = mpsc::unbounded_channel();
        let end = Arc::new(OnceLock::new());
        let reason = Arc::clone(&end);
        let task = tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(stream);
            let (sent, mut unanswered) = mpsc::unbounded_channel();
            let ended = tokio::select! {
                // If the server has said why it closes, that is the better reason.
                biased;
                ended = read_replies(reader, &mut unanswered) => ended,
                ended = write_requests(writer, &mut unsent, &sent) => ended,
            };
            if let Err(error) = ended {
                reason.get_or_init(|| error.to_string());
            }
        });
        Client {
            requests,
            end,
            task,
        }
    }

    /// Returns the reply to `command`. Has no time limit, because the pipeline of the sink has one.
    pub(super) async fn call(&self, command: &RedisCommand) -> Result<RedisReply, CommandError> {
        self.call_in_row(&[command]).await
    }

    /// Sends `commands` with no other one between them. Returns the first error, or else the reply
    /// to the last one.
    pub(super) async fn call_in_row(
        &self,
        commands: &[&RedisCommand],
    ) -> Result<RedisReply, CommandError> {
        let mut bytes = Vec::new();
        let (callers, replies): (_, Vec<_>) = commands.iter().map(|_| oneshot::channel()).unzip();
        for command in commands {
            command.encode(&mut bytes);
        }
        let sent = self.requests.send(Request { bytes, callers });
        sent.map_err(|_| self.lost())?;
        let mut last = RedisReply::Nil;
        for reply in replies {
            last = match reply.await.map_err(|_| self.lost())? {
                RedisReply::Error(text) => return Err(CommandError::Refused(text)),
                reply => reply,
            };
        }
        Ok(last)
    }

    fn lost(&self) -> CommandError {
        let reason = self.end.get().map_or("the connection has ended", |end| end);
        CommandError::Lost(reason.to_owned())
    }
}

async fn write_requests(
    mut writer: WriteHalf<Stream>,
    unsent: &mut mpsc::UnboundedReceiver<Request>,
    sent: &mpsc::UnboundedSender<ReplySender>,
) -> io::Result<()> {
    let mut requests = Vec::new();
    while unsent.recv_many(&mut requests, usize::MAX).await > 0 {
        let mut bytes = Vec::new();
        for request in requests.drain(..) {
            bytes.extend_from_slice(&request.bytes);
            for caller in request.callers {
                sent.send(caller).map_err(|_| closed())?;
            }
        }
        writer.write_all(&bytes).await?;
        writer.flush().await?;
    }
    Ok(())
}

async fn read_replies(
    reader: ReadHalf<Stream>,
    unanswered: &mut mpsc::UnboundedReceiver<ReplySender>,
) -> io::Result<()> {
    let mut reader = BufReader::new(reader);
    loop {
        let reply = read_reply(&mut reader).await?;
        let Ok(caller) = unanswered.try_recv() else {
            // A server with too many clients says so, and closes the connection.
            return Err(io::Error::other(match reply {
                RedisReply::Error(text) => text,
                _ => "the server has sent a reply to no command".to_owned(),
            }));
        };
        // A caller that has stopped waiting needs no reply.
        let _ = caller.send(reply);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, DuplexStream};

    use super::*;

    const PING: &[u8] = b"*1\r\n$4\r\nPING\r\n";

    /// A client, and the server's end of a socket that holds only a few bytes.
    fn connected() -> (Client, DuplexStream) {
        let (near, far) = tokio::io::duplex(8);
        (Client::new(Box::new(near)), far)
    }

    /// Answers each `PING` with the next one of `replies`.
    async fn answer(server: &mut DuplexStream, replies: &[&str]) {
        for reply in replies {
            let mut command = [0; PING.len()];
            server.read_exact(&mut command).await.unwrap();
            assert_eq!(command, PING);
            server.write_all(reply.as_bytes()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn each_caller_gets_its_own_reply_also_after_one_has_stopped_waiting() {
        let (client, mut server) = connected();
        let ping = RedisCommand::new("PING");
        let twice = [&ping, &ping];
        assert!(client.call(&ping).now_or_never().is_none());
        let replies = [
            ":1\r\n",
            "-NOSCRIPT a long text\r\n",
            ":2\r\n",
            ":3\r\n",
            ":4\r\n",
        ];
        let (second, fourth, ()) = tokio::join!(
            biased;
            client.call_in_row(&twice),
            client.call_in_row(&twice),
            answer(&mut server, &replies),
        );
        let refusal = second.unwrap_err();
        assert_eq!(refusal.after_code("NOSCRIPT"), Some("a long text"));
        assert_eq!(refusal.after_code("NO"), None);
        assert_eq!(fourth, Ok(RedisReply::Integer(4)));
    }

    #[tokio::test]
    async fn waiting_and_later_callers_learn_why_the_connection_has_ended() {
        let (client, mut server) = connected();
        let ping = RedisCommand::new("PING");
        let (waiting, ()) = tokio::join!(client.call(&ping), async move {
            answer(&mut server, &["$5\r\nab"]).await;
        });
        let lost = Err(CommandError::Lost(closed().to_string()));
        assert_eq!(waiting, lost);
        assert_eq!(client.call(&ping).await, lost);
    }

    #[tokio::test]
    async fn an_error_before_the_first_command_is_the_reason_of_the_end() {
        let (client, mut server) = connected();
        server.write_all(b"-ERR too many\r\n").await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        let lost = Err(CommandError::Lost("ERR too many".to_owned()));
        assert_eq!(client.call(&RedisCommand::new("PING")).await, lost);
    }

    #[tokio::test]
    async fn dropping_the_client_closes_the_socket_of_a_server_that_hangs() {
        let (client, mut server) = connected();
        assert!(
            client
                .call(&RedisCommand::new("PING"))
                .now_or_never()
                .is_none()
        );
        server.read_exact(&mut [0]).await.unwrap();
        drop(client);
        server.read_to_end(&mut Vec::new()).await.unwrap();
    }
}
