//! Messages to the browsers of one user, for the rules of [`crate::notifications`].

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::VisibleRegions;
use meridian_base::clock::wall_ms;
use meridian_base::runtime::join_all;
use meridian_cluster::table::TableError;
use meridian_node::node::Node;
use serde_json::Value;

use super::PushOptions;
use super::services::{PushResponse, Services};
use super::subscription::{PushSubscription, remove, subscriptions};

/// How long a push service keeps a message for a browser that is not connected.
const MESSAGE_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);

/// Why a message has reached no browser of a user.
#[derive(Debug, thiserror::Error)]
pub enum BrowserError {
    #[error("the user has switched on notifications in no browser")]
    NoBrowser,
    /// The push service was not reached, or wants the message after the time that it has `asked`.
    #[error("{reason}")]
    Later { reason: String, asked: Duration },
    /// The push service never accepts the message.
    #[error("{reason}")]
    Refused { reason: String },
    #[error("the browser has unsubscribed")]
    Unsubscribed,
    /// The browser has unsubscribed, and its subscription is still stored.
    #[error(transparent)]
    NotRemoved(#[from] TableError),
}

/// See the module.
pub(crate) struct UserBrowsers(Arc<Services>);

impl UserBrowsers {
    pub(crate) fn new(options: Arc<PushOptions>) -> Self {
        UserBrowsers(Arc::new(Services::new(options)))
    }

    /// Sends a message to each browser of `user`, which is empty if the API asks for no sign-in.
    /// `content` gets the regions that the user sees now, and returns `None` if no message is left.
    /// A message of a `tenant` reaches only its own users.
    ///
    /// # Errors
    /// If no browser was reached.
    pub(crate) async fn send(
        &self,
        node: &Node,
        user: &str,
        tenant: Option<&str>,
        content: impl Fn(&PushSubscription, &VisibleRegions) -> Option<Value>,
    ) -> Result<(), BrowserError> {
        let mut browsers = subscriptions(node);
        browsers.retain(|browser| browser.user.as_deref().unwrap_or_default() == user);
        if let Some(name) = tenant {
            let accounts = node.broker.auth.cluster();
            browsers.retain(|browser| browser.tenant(accounts).is_some_and(|of| *of.name == *name));
        }
        let now_s = u64::try_from(wall_ms() / 1000).unwrap_or_default();
        let mut sends = Vec::new();
        for browser in &browsers {
            let Some(regions) = browser.current_regions(&node.broker.auth, now_s) else {
                continue;
            };
            let Some(content) = content(browser, &regions) else {
                continue;
            };
            sends.push(self.send_to(node, browser, content.to_string()));
        }
        let is_subscribed = |browser: &Arc<PushSubscription>| {
            browser.current_regions(&node.broker.auth, now_s).is_some()
        };
        if !browsers.iter().any(is_subscribed) {
            return Err(BrowserError::NoBrowser);
        }
        let results = join_all(sends).await.into_iter();
        // One browser suffices, so the result with the best prospect counts.
        let best = results.min_by_key(|result| match result {
            Ok(()) => 0,
            Err(BrowserError::Later { .. }) => 1,
            Err(_) => 2,
        });
        best.unwrap_or(Ok(()))
    }

    async fn send_to(
        &self,
        node: &Node,
        browser: &PushSubscription,
        text: String,
    ) -> Result<(), BrowserError> {
        match self.0.send(browser, &text, MESSAGE_LIFETIME).await {
            PushResponse::Sent => Ok(()),
            PushResponse::Later(reason, asked) => Err(BrowserError::Later { reason, asked }),
            PushResponse::Refused(reason) => Err(BrowserError::Refused { reason }),
            PushResponse::Gone => {
                remove(node, browser).await?;
                Err(BrowserError::Unsubscribed)
            }
        }
    }
}
