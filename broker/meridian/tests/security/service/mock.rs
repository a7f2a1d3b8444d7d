//! An authentication service that records its requests, and reacts as a test tells it to.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use crate::security::access::Files;
use crate::support::Broker;
use crate::support::client::ReadWrite;

/// One request, as it arrived.
#[derive(Debug, Clone)]
pub(super) struct Asked {
    pub(super) head: String,
    pub(super) body: Value,
}

impl Asked {
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| {
            let (found, value) = line.split_once(':')?;
            found.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }
    pub(super) fn client(&self) -> &str {
        self.body["client_id"].as_str().unwrap()
    }
}

pub(super) enum Reaction {
    /// Status and headers, without the length; and the body.
    Reply(&'static str, String),
    /// The same, but the service then closes the connection without announcing it.
    SayAndClose(String),
    /// These bytes, one each tenth of a second.
    Drip(String),
    /// A body without an end.
    Endless,
    Hang(Duration),
    Close,
}

pub(super) fn yes(answer: &Value) -> Reaction {
    Reaction::Reply("200 OK", answer.to_string())
}

#[derive(Clone)]
pub(super) struct Service {
    pub(super) port: u16,
    asked: Arc<Mutex<Vec<Asked>>>,
    /// Largest number of simultaneous requests.
    pub(super) at_once_max: Arc<AtomicUsize>,
}

impl Service {
    pub(super) fn that(react: impl Fn(&Asked) -> Reaction + Send + Sync + 'static) -> Service {
        Self::over(|stream| Box::new(stream), react)
    }

    pub(super) fn over(
        wrap: impl Fn(std::net::TcpStream) -> Box<dyn ReadWrite> + Send + Sync + 'static,
        react: impl Fn(&Asked) -> Reaction + Send + Sync + 'static,
    ) -> Service {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let service = Service {
            port: listener.local_addr().unwrap().port(),
            asked: Arc::default(),
            at_once_max: Arc::default(),
        };
        let (recorder, at_once) = (service.clone(), Arc::new(AtomicUsize::new(0)));
        let parts = Arc::new((wrap, react));
        // Ends with the test's process.
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (recorder, at_once, parts) =
                    (recorder.clone(), Arc::clone(&at_once), Arc::clone(&parts));
                std::thread::spawn(move || {
                    let (wrap, react) = &*parts;
                    // The client may have closed the connection.
                    let _gone = serve(wrap(stream.unwrap()), &recorder, &at_once, react);
                });
            }
        });
        service
    }

    pub(super) fn url(&self) -> String {
        format!("http://127.0.0.1:{}/check?from=test", self.port)
    }

    /// A broker that uses this service, and has a users file with `anna` in it, password `pa`.
    pub(super) fn broker(&self, files: &Files, more: &str) -> Broker {
        let users = files.users(&[("anna", "pa")]);
        Broker::start(&format!(
            "[auth]\nallow_anonymous = false\nusers_file = {users:?}\n[auth.http]\nurl = {:?}\n{more}\n",
            self.url()
        ))
    }

    pub(super) fn asked(&self) -> Vec<Asked> {
        self.asked.lock().unwrap().clone()
    }
}

fn serve(
    stream: Box<dyn ReadWrite>,
    recorder: &Service,
    at_once: &AtomicUsize,
    react: &impl Fn(&Asked) -> Reaction,
) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if stream.read_line(&mut head)? == 0 {
                return Ok(());
            }
        }
        let mut asked = Asked {
            head,
            body: Value::Null,
        };
        let length = asked.header("Content-Length").unwrap().parse().unwrap();
        let mut body = vec![0; length];
        stream.read_exact(&mut body)?;
        asked.body = serde_json::from_slice(&body).unwrap();
        recorder.asked.lock().unwrap().push(asked.clone());
        let now = at_once.fetch_add(1, Ordering::SeqCst) + 1;
        recorder.at_once_max.fetch_max(now, Ordering::SeqCst);
        let reaction = react(&asked);
        if let Reaction::Hang(time) = &reaction {
            std::thread::sleep(*time);
        }
        at_once.fetch_sub(1, Ordering::SeqCst);
        let out = stream.get_mut();
        let whole = |head: &str, body: &str| {
            format!(
                "HTTP/1.1 {head}\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            )
        };
        match reaction {
            Reaction::Reply(head, body) => out.write_all(whole(head, &body).as_bytes())?,
            Reaction::SayAndClose(body) => {
                out.write_all(whole("200 OK", &body).as_bytes())?;
                return out.flush();
            }
            Reaction::Drip(body) => {
                for byte in whole("200 OK", &body).into_bytes() {
                    out.write_all(&[byte])?;
                    out.flush()?;
                    std::thread::sleep(Duration::from_millis(100));
                }
            }
            Reaction::Endless => {
                let chunk = format!("10000\r\n{}\r\n", " ".repeat(0x10000));
                out.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
                loop {
                    out.write_all(chunk.as_bytes())?;
                }
            }
            Reaction::Hang(_) => {
                let body = json!({"result": "allow"}).to_string();
                out.write_all(whole("200 OK", &body).as_bytes())?;
            }
            Reaction::Close => return Ok(()),
        }
        out.flush()?;
    }
}
