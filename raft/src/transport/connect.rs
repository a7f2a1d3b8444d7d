//! Opens a TCP connection to another node, soon after a broken network is back.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::{TcpStream, lookup_host};

/// Interval at which another attempt begins while the earlier ones have no answer. TCP itself
/// repeats a lost SYN only after a second, and the node could not serve for that time. A second is
/// no multiple of the interval, or two attempts would succeed together.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(150);

/// Connects to `addr`. The caller must limit the time, and with it the number of attempts.
pub(super) async fn connect(addr: &str) -> io::Result<TcpStream> {
    let addresses: Vec<SocketAddr> = lookup_host(addr).await?.collect();
    first_to_end(|| TcpStream::connect(&*addresses)).await
}

/// Earlier attempts go on, because on a long link their answer may be on its way.
async fn first_to_end<F: Future>(mut attempt: impl FnMut() -> F) -> F::Output {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(attempt());
        if let Ok(Some(ended)) = tokio::time::timeout(ATTEMPT_INTERVAL, attempts.next()).await {
            return ended;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::sync::watch;

    use super::*;

    /// The result of attempts of which only `answered` gets an answer, once the second has begun.
    async fn connect_by(answered: u32) -> u32 {
        let begun = &watch::Sender::new(0);
        let connected = first_to_end(|| {
            begun.send_modify(|count| *count += 1);
            let number = *begun.borrow();
            async move {
                if number != answered {
                    pending::<()>().await;
                }
                let mut begun = begun.subscribe();
                begun.wait_for(|count| *count >= 2).await.unwrap();
                number
            }
        });
        let connected = tokio::time::timeout(Duration::from_secs(30), connected);
        connected.await.expect("no attempt has ended")
    }

    #[tokio::test]
    async fn an_attempt_without_an_answer_is_followed_by_another_one() {
        assert_eq!(connect_by(2).await, 2);
    }

    #[tokio::test]
    async fn an_answer_that_takes_longer_than_the_interval_still_counts() {
        assert_eq!(connect_by(1).await, 1);
    }
}
