//! Devices over CoAP (RFC 7252), with or without DTLS.
//!
//! `datagrams ─► wire ─► exchange ─► **client** ─► publication or observer`. Each address has a
//! task of its own, which ends when nothing of the client needs to be remembered. Credentials,
//! access rules and limits are those of MQTT.

mod dtls;
mod formats;
mod observer;
mod origin;
mod publish;
mod wire;

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dtls::AssociationEnd;
pub(crate) use dtls::Greeting;
pub use dtls::{Dtls, DtlsFiles};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use meridian_auth::peer::ListenerKind;
use meridian_base::runtime;
use meridian_coap::{
    CoapRequest, Exchange, ExchangeEvent, ExchangeOptions, Method, RequestId, Response, Status,
};
use meridian_core::broker::Broker;
use meridian_core::geo::DeviceRegions;
use meridian_mqtt::topic::TopicName;
use observer::{Notice, ObservedTopic, Observer, ObserverClient, ObserverCommand};
use origin::AddressValidator;
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::sync::{oneshot, watch};
pub(crate) use wire::Wire;

use super::backend::IngestBackend;
use super::login::IngestPeer;
use super::publisher::IngestPublisher;
use crate::connection::handshake_failed;
use crate::http::HttpProblem;

/// Topics of commands: their third level is the device.
const COMMANDS: &str = "cmd";

/// Serves the clients of the listeners for CoAP.
pub struct Coap {
    publisher: IngestPublisher,
    broker: Arc<Broker>,
    /// How long an association may be idle.
    idle_max: Duration,
}

impl Coap {
    /// Publishes to `broker`.
    #[must_use]
    pub fn new(broker: Arc<Broker>) -> Self {
        let backend = IngestBackend::new(Arc::clone(&broker));
        // Every request names its region.
        let regions = DeviceRegions::new(Vec::new(), String::new());
        Coap {
            // An MQTT client may be silent for one and a half times its keep alive [MQTT-3.1.2-22].
            idle_max: backend.keep_alive_max() + backend.keep_alive_max() / 2,
            publisher: IngestPublisher::new(backend, regions),
            broker,
        }
    }

    /// The node that it publishes to.
    pub(crate) fn broker(&self) -> &Broker {
        &self.broker
    }

    /// Whether there is memory for another client.
    pub(crate) fn has_memory(&self) -> bool {
        !self.broker.memory.is_short()
    }
}

/// A request that was worked on.
enum HandledRequest {
    Answered(RequestId, Response),
    /// The client may observe a topic, as this subscriber.
    MayObserve(RequestId, ObservedTopic, ObserverClient),
}

type Work = Pin<Box<dyn Future<Output = HandledRequest> + Send>>;

/// Serves one client until it is gone, or `stop` changes. `dtls` is that of its association.
pub(crate) async fn serve(
    mut wire: Wire,
    dtls: Option<Arc<Dtls>>,
    coap: Arc<Coap>,
    stop: watch::Receiver<bool>,
) {
    let address = wire.address;
    let since = runtime::now();
    let served = async {
        let early = wire
            .shake_hands()
            .await
            .inspect_err(|AssociationEnd(cause)| {
                let from = (address, ListenerKind::SecureCoap.name());
                let error = io::Error::other(cause.clone());
                handshake_failed(coap.broker(), from, &error);
            })?;
        let origin = match (dtls, &wire.association) {
            (Some(dtls), Some(association)) => {
                AddressValidator::secured((address, since), dtls, association)?
            }
            _ => AddressValidator::plain(address, since),
        };
        let mut session = CoapSession::new(origin, coap);
        session.receive(early);
        if !session.is_secured {
            // The datagram with which the client has begun. Without it, there would be nothing to
            // do, and the session would end.
            session.receive(wire.receive().await?);
        }
        session.run(&mut wire, stop).await
    };
    if let Err(error) = served.await {
        tracing::debug!(%address, %error, "A CoAP client has gone");
    }
    wire.close().await;
}

/// One client with its requests.
struct CoapSession {
    coap: Arc<Coap>,
    origin: AddressValidator,
    client: Arc<IngestPeer>,
    exchange: Exchange,
    work: FuturesUnordered<Work>,
    observer: Option<Observer>,
    is_secured: bool,
    last_received: Instant,
}

impl CoapSession {
    fn new(origin: AddressValidator, coap: Arc<Coap>) -> Self {
        let mut random = [0; 10];
        let filled = SystemRandom::new().fill(&mut random);
        filled.expect("the system gives random bytes");
        let [high, low, echo @ ..] = random;
        let now = runtime::now();
        let is_secured = origin.is_secured();
        let options = ExchangeOptions {
            payload_bytes_max: coap.publisher.backend.payload_bytes_max(),
            is_proved: is_secured,
            first_id: u16::from_be_bytes([high, low]),
            echo,
        };
        let client = IngestPeer::new(origin.peer(), origin.certificates().to_vec());
        CoapSession {
            coap,
            client: Arc::new(client),
            origin,
            exchange: Exchange::new(options, now),
            work: FuturesUnordered::new(),
            observer: None,
            is_secured,
            last_received: now,
        }
    }

    async fn run(
        &mut self,
        wire: &mut Wire,
        mut stop: watch::Receiver<bool>,
    ) -> Result<(), AssociationEnd> {
        loop {
            wire.send(self.exchange.take_output()).await?;
            let Some(due) = self.due() else {
                return Ok(());
            };
            tokio::select! {
                biased;
                _ = stop.changed() => return Ok(()),
                // Before notifications: the answer to a client that begins to observe comes first.
                Some(done) = self.work.next() => self.done(done),
                messages = wire.receive() => self.receive(messages?),
                notice = next_notice(&mut self.observer), if !self.exchange.is_notifying() => {
                    self.notice(notice);
                }
                () = runtime::sleep_until(due) => self.timeout(),
            }
            if !self.origin.holds() {
                return Err(AssociationEnd(
                    "the key of the client was withdrawn".to_owned(),
                ));
            }
        }
    }

    /// When there is something to do; `None` if the client can be forgotten.
    fn due(&self) -> Option<Instant> {
        let now = runtime::now();
        let idle_at = self.last_received + self.coap.idle_max;
        let next = self.exchange.due();
        if self.observer.is_some() {
            let probe_at = (!self.exchange.is_probing()).then_some(idle_at);
            return Some(
                [next, probe_at]
                    .into_iter()
                    .flatten()
                    .min()
                    .unwrap_or(idle_at),
            );
        }
        let forgettable_at = if self.is_secured {
            Some(idle_at)
        } else {
            self.exchange.forgettable_at()
        };
        if self.work.is_empty() && forgettable_at.is_some_and(|at| at <= now) {
            return None;
        }
        // An extra check does no harm.
        let again = Some(now + self.coap.idle_max);
        let forgettable_at = forgettable_at.filter(|at| *at > now);
        [next, forgettable_at, again].into_iter().flatten().min()
    }

    fn timeout(&mut self) {
        let now = runtime::now();
        while let Some(event) = self.exchange.timeout(now) {
            self.act(event);
        }
        let is_idle = self.last_received + self.coap.idle_max <= now;
        if is_idle && self.observer.is_some() && !self.exchange.is_probing() {
            self.exchange.probe(now);
        }
    }

    fn receive(&mut self, messages: Vec<Vec<u8>>) {
        let now = runtime::now();
        // Thousands of clients may begin a large request at the same time, and never end it.
        if !self.coap.has_memory() {
            self.exchange.forget_unfinished();
        }
        for message in messages {
            self.last_received = now;
            if let Some(event) = self.exchange.receive(&message, now) {
                self.act(event);
            }
        }
    }

    fn act(&mut self, event: ExchangeEvent) {
        match event {
            ExchangeEvent::Request(id, request) => self.begin(id, request),
            ExchangeEvent::Notified => self.report_answer(ObserverCommand::Notified),
            ExchangeEvent::Refused => self.report_answer(ObserverCommand::Refused),
            // The session keeps the messages that the client has not acknowledged.
            ExchangeEvent::NotObserved => self.observer = None,
        }
    }

    /// Tells the observer how the client has answered the last notification.
    fn report_answer(&self, answer: ObserverCommand) {
        if let Some(observer) = &self.observer {
            // A session that has ended says so with a notice. `ask` leaves the room.
            let _told = observer.commands.try_send(answer);
        }
    }

    fn begin(&mut self, id: RequestId, request: CoapRequest) {
        let (coap, client) = (Arc::clone(&self.coap), Arc::clone(&self.client));
        match (request.method, request.observe) {
            (Method::Get, Some(true)) => self.work.push(Box::pin(async move {
                let allowed = may_observe(&coap.publisher, &client, &request).await;
                match allowed {
                    Ok((observation, subscriber)) => {
                        HandledRequest::MayObserve(id, observation, subscriber)
                    }
                    Err(problem) => HandledRequest::Answered(id, publish::refuse(&problem)),
                }
            })),
            (Method::Get, Some(false)) => self.forget(id, &request),
            _ => self.work.push(Box::pin(async move {
                HandledRequest::Answered(
                    id,
                    publish::publish(&coap.publisher, &client, request).await,
                )
            })),
        }
    }

    fn done(&mut self, done: HandledRequest) {
        match done {
            HandledRequest::Answered(id, response) => {
                let status = response.status_text();
                metrics::counter!("meridian_coap_requests_total", "status" => status).increment(1);
                self.exchange.respond(id, &response, runtime::now());
            }
            HandledRequest::MayObserve(id, observation, subscriber) => {
                self.observe(id, observation, subscriber);
            }
        }
    }

    fn observe(&mut self, id: RequestId, observation: ObservedTopic, subscriber: ObserverClient) {
        if observation
            .accept
            .is_some_and(|accept| !formats::can_have(&observation.topic, accept))
        {
            let reason = "this topic has the formats 50 (JSON) and 42 (protobuf)";
            let refused = Response::new(Status::NotAcceptable).text(reason);
            return self.done(HandledRequest::Answered(id, refused));
        }
        let ended = |observer: &Observer| observer.commands.is_closed();
        if self.observer.as_ref().is_none_or(ended) {
            let broker = Arc::clone(&self.coap.broker);
            self.observer = Some(Observer::start(subscriber, &self.origin, broker));
        } else if let Some(observer) = &self.observer
            && observer.client_id != subscriber.client_id
        {
            let reason = "another client id observes from this address";
            let refused = Response::new(Status::Forbidden).text(reason);
            return self.done(HandledRequest::Answered(id, refused));
        }
        self.ask(id, |reply| ObserverCommand::Observe(observation, reply));
    }

    fn forget(&mut self, id: RequestId, request: &CoapRequest) {
        match publish::topic_of(request) {
            Ok(topic) if self.observer.is_some() => {
                self.ask(id, |reply| ObserverCommand::Forget(topic, reply));
            }
            // It is as the client wants it.
            Ok(_) => self.done(HandledRequest::Answered(id, Response::new(Status::Content))),
            Err(problem) => self.done(HandledRequest::Answered(id, publish::refuse(&problem))),
        }
    }

    /// Sends a command to the observer, whose reply answers the request.
    fn ask(
        &mut self,
        id: RequestId,
        command: impl FnOnce(oneshot::Sender<Response>) -> ObserverCommand,
    ) {
        let (reply, answer) = oneshot::channel();
        // The last place is for `report_answer`. Without room, or if the session has
        // just ended, the reply is dropped, which is an answer, too.
        if let Some(observer) = &self.observer
            && observer.commands.capacity() > 1
        {
            let _sent = observer.commands.try_send(command(reply));
        }
        self.work.push(Box::pin(async move {
            let ended = || Response::new(Status::ServiceUnavailable).text("send it again");
            HandledRequest::Answered(id, answer.await.unwrap_or_else(|_| ended()))
        }));
    }

    fn notice(&mut self, notice: Option<Notice>) {
        let now = runtime::now();
        match notice {
            Some(Notice::Message(notification)) => self.exchange.notify(notification, now),
            Some(Notice::Ended(token, status)) => {
                self.exchange.end_notifications(&token, status, now)
            }
            None => self.observer = None,
        }
    }
}

/// The next notice, if the client observes anything. Can be cancelled.
async fn next_notice(observer: &mut Option<Observer>) -> Option<Notice> {
    match observer {
        Some(observer) => observer.notices.recv().await,
        None => std::future::pending().await,
    }
}

/// Proves the user of a client that wants to observe a topic, and finds its client id. Whether it
/// may read the topic is decided as for any subscription.
async fn may_observe(
    publisher: &IngestPublisher,
    client: &IngestPeer,
    request: &CoapRequest,
) -> Result<(ObservedTopic, ObserverClient), HttpProblem> {
    let topic = publish::topic_of(request)?;
    let claim = publish::claim_of(request)?;
    let (username, password) = (claim.username.clone(), claim.password.clone());
    let login = publish::login(publisher, client, claim).await?;
    let sender = login.sender(&publisher.backend, device_of(&topic))?;
    let subscriber = ObserverClient {
        client_id: sender.asked_id.clone(),
        username,
        password,
    };
    let observation = ObservedTopic {
        topic,
        path: request.path.clone(),
        token: request.token.clone(),
        accept: request.accept,
    };
    Ok((observation, subscriber))
}

/// The device that commands on `topic` are for; empty for other topics.
fn device_of(topic: &TopicName) -> &str {
    let mut levels = topic.levels();
    let is_command = levels.next() == Some(COMMANDS);
    levels.nth(1).filter(|_| is_command).unwrap_or_default()
}
