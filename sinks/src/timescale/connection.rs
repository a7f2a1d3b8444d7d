//! One connection to PostgreSQL. Dropping it closes the socket, even if the server hangs.
//!
//! The connection may lead through a pooler in transaction mode, such as PgBouncer. After each
//! transaction, the pooler gives the server's connection to another client. All work is therefore
//! done in transactions, and settings, temporary tables and prepared statements end with them.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;
use tokio_postgres::config::{Host, TargetSessionAttrs};
use tokio_postgres::{Client, Config, IsolationLevel, NoTls, Transaction};

use super::TimescaleOptions;
use super::failure::sink_error;
use super::tls::PostgresTls;
use crate::http::refuse_metadata_address;
use crate::sink::SinkError;
use crate::stream::{read_secret, resolve};

/// Upper limit for the time of a connect.
const CONNECT_TIMEOUT_MAX: Duration = Duration::from_secs(10);

/// TimescaleDB's limit for the rows that a transaction decompresses; 0 for none. PostgreSQL itself
/// and old versions of the extension do not know it.
const DECOMPRESSED_MAX: &str = "timescaledb.max_tuples_decompressed_per_dml_transaction";

pub(super) struct PostgresConnection {
    client: Client,
    /// Time limit for each statement.
    timeout: Duration,
    task: JoinHandle<()>,
}

impl PostgresConnection {
    /// Begins a transaction with the settings of this sink.
    pub(super) async fn begin(&mut self) -> Result<Transaction<'_>, tokio_postgres::Error> {
        let settings = self.settings();
        let work = self.transaction().await?;
        work.batch_execute(&settings).await?;
        Ok(work)
    }

    /// Begins a transaction that must run [`PostgresConnection::settings`] first.
    pub(super) async fn transaction(&mut self) -> Result<Transaction<'_>, tokio_postgres::Error> {
        // The database may have another default. A statement that follows a lock must see the rows
        // of the transaction that held the lock.
        let transaction = self.client.build_transaction();
        transaction
            .isolation_level(IsolationLevel::ReadCommitted)
            .start()
            .await
    }

    /// Waits for the end of the connection. Must not be called again after it has returned.
    pub(super) async fn closed(&mut self) {
        if let Err(error) = (&mut self.task).await {
            tracing::debug!(%error, "The task of the connection to the database has failed");
        }
    }

    /// Returns the statements that set up a transaction of this sink.
    pub(super) fn settings(&self) -> String {
        // The server enforces the time limit, too, so that an abandoned statement does not keep its
        // locks. Constraints are checked at once, because an error of the commit names no row.
        // TimescaleDB looks for equal rows in a compressed chunk by decompressing a part for each
        // device. A batch of late positions can exceed its limit for that each time.
        let ms = self.timeout.as_millis().max(1);
        format!(
            "set local statement_timeout = {ms}; set local lock_timeout = {ms}; \
             set local idle_in_transaction_session_timeout = {ms}; \
             set local timezone = 'UTC'; set local client_min_messages = warning; \
             set constraints all immediate; \
             select set_config('{DECOMPRESSED_MAX}', '0', true) \
             where current_setting('{DECOMPRESSED_MAX}', true) is not null"
        )
    }
}

impl Drop for PostgresConnection {
    fn drop(&mut self) {
        // Without this, a server that hangs would keep the socket open until it responds.
        self.task.abort();
    }
}

pub(super) async fn connect(options: &TimescaleOptions) -> Result<PostgresConnection, SinkError> {
    let timeout = options.timeout;
    let mut server = options.server.clone();
    server
        // The first of several hosts or addresses may be a replica.
        .target_session_attrs(TargetSessionAttrs::ReadWrite)
        .connect_timeout(timeout.min(CONNECT_TIMEOUT_MAX))
        .tcp_user_timeout(timeout)
        .keepalives_idle(timeout);
    if let Some(path) = &options.password_file {
        server.password(read_secret(path)?);
    }
    let tls = options.tls().map_err(SinkError::Blocked)?;
    let mut connected = Err(SinkError::Retry(
        "the host name of the server has no address".into(),
    ));
    for server in resolved(&server).await? {
        connected = match &tls {
            None => server
                .connect(NoTls)
                .await
                .map(|(client, c)| drive(client, c, timeout)),
            Some(tls) => {
                let tls = PostgresTls(Arc::new(tls.clone()));
                server
                    .connect(tls)
                    .await
                    .map(|(client, c)| drive(client, c, timeout))
            }
        }
        .map_err(|error| sink_error(&error));
        if connected.is_ok() {
            break;
        }
    }
    connected
}

/// Resolves the server's names and checks the addresses. Returns one configuration for each
/// address, to be tried in turn.
async fn resolved(server: &Config) -> Result<Vec<Config>, SinkError> {
    let (hosts, ports) = (server.get_hosts(), server.get_ports());
    for &address in server.get_hostaddrs() {
        refuse_metadata_address(address)
            .map_err(|reason| SinkError::Blocked(format!("{address}: {reason}")))?;
    }
    if !server.get_hostaddrs().is_empty() {
        return Ok(vec![server.clone()]);
    }
    let (mut found, mut unknown) = (Vec::new(), None);
    for (at, host) in hosts.iter().enumerate() {
        if let Host::Tcp(name) = host {
            let port = ports.get(at).or(ports.first()).copied().unwrap_or(5432);
            found.push(match resolve(name, port).await {
                Ok(addresses) => addresses.iter().map(SocketAddr::ip).collect(),
                Err(SinkError::Retry(reason)) => {
                    unknown = Some(reason);
                    // An address that no server has. The connect fails there, and the other hosts
                    // are tried.
                    vec![IpAddr::V4(Ipv4Addr::BROADCAST)]
                }
                Err(refused) => return Err(refused),
            });
        }
    }
    if let (1, Some(reason)) = (hosts.len(), unknown) {
        return Err(SinkError::Retry(reason));
    }
    // A Unix socket has no address, and `Config` needs an address for all hosts or for none.
    if found.len() < hosts.len() {
        return Ok(vec![server.clone()]);
    }
    let most = found.iter().map(Vec::len).max().unwrap_or(0);
    let by_address = |at: usize| {
        let mut server = server.clone();
        for addresses in &found {
            server.hostaddr(addresses[at % addresses.len()]);
        }
        server
    };
    Ok((0..most).map(by_address).collect())
}

fn drive<S, T>(
    client: Client,
    connection: tokio_postgres::Connection<S, T>,
    timeout: Duration,
) -> PostgresConnection
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let task = tokio::spawn(async move {
        if let Err(error) = connection.await {
            // A caller that waits for a response gets the error, too.
            tracing::debug!(%error, "Lost the connection to the database");
        }
    });
    PostgresConnection {
        client,
        timeout,
        task,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_connection_uses_only_checked_addresses() {
        let resolve = async |url: &str| resolved(&url.parse().unwrap()).await;
        let found = resolve("postgres://m@127.0.0.1,localhost/m").await.unwrap();
        assert!(!found.is_empty());
        for server in found {
            let addresses = server.get_hostaddrs();
            assert_eq!((server.get_hosts().len(), addresses.len()), (2, 2));
            assert!(addresses.iter().all(IpAddr::is_loopback));
        }
        // One unknown name of several does not prevent a connection to the others.
        let found = resolve("postgres://m@nobody.invalid,127.0.0.1/m").await;
        assert!(found.unwrap()[0].get_hostaddrs()[1].is_loopback());
        let unknown = resolve("postgres://m@nobody.invalid/m").await;
        assert!(matches!(unknown, Err(SinkError::Retry(_))));
        let socket = resolve("host=/run/postgresql user=m").await.unwrap();
        assert!(socket[0].get_hostaddrs().is_empty());
        for url in [
            "postgres://m@169.254.169.254/m",
            "postgres://m@127.0.0.1,169.254.169.254/m",
            "host=db.example hostaddr=169.254.169.254 user=m",
            "host=/run/postgresql,169.254.169.254 user=m",
        ] {
            let refused = resolve(url).await;
            assert!(matches!(refused, Err(SinkError::Blocked(_))), "{url}");
        }
    }
}
