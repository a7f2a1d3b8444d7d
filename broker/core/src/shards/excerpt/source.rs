//! Answers the questions of another node for its excerpt.
//!
//! `excerpt streams of the replica ─► **source** ─► reader of the other node`.

use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::ExcerptNews;

use crate::shards::{Question, Shard, Shards};

/// A question waits this long for changes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Changes for which no client waits are collected for this long.
const HEADINGS_DELAY: Duration = Duration::from_millis(100);
/// Maximum wait for the end of the entries that the replica is applying.
const APPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// The question for the next page. It cannot be repeated: after a failure, a new stream begins.
pub(in crate::shards) struct ExcerptQuestion;

impl Question for ExcerptQuestion {
    const NAME: &'static str = "excerpt";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
    type Query = v1::ExcerptQuery;
    type Answer = v1::ExcerptPage;

    async fn answer(
        &self,
        shards: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        shard.excerpt.needed_elsewhere.send_if_modified(|needed| {
            let needed = needed.entry(query.node).or_default();
            *needed = query.needed_index.max(*needed);
            query.page.is_none()
        });
        if query.page.is_none() {
            return Ok(v1::ExcerptPage::default());
        }
        shard.answering_replica()?.begin_excerpt(&query);
        let mut needed = shard.excerpt.needed_elsewhere.subscribe();
        let (mut map, mut due) = (shards.current_map.watch(), runtime::now() + IDLE_TIMEOUT);
        loop {
            let is_needed = needed.borrow_and_update().get(&query.node) > Some(&query.shown_index);
            let applied_index = shard.newest_shown_index();
            if !shard.has_applied(applied_index, APPLY_TIMEOUT).await {
                return Err("its replica lags".to_owned());
            }
            match next_page(shards, shard, &query, is_needed || runtime::now() >= due)? {
                (_, Some(page)) => {
                    let newest_index = shard.newest_shown_index();
                    return Ok(v1::ExcerptPage {
                        applied_index,
                        newest_index,
                        ..page
                    });
                }
                (ExcerptNews::Nothing, None) => {}
                (_, None) => due = due.min(runtime::now() + HEADINGS_DELAY),
            }
            tokio::select! {
                biased;
                () = runtime::sleep_until(due) => {}
                _ = needed.changed() => {}
                _ = map.changed() => {}
            }
        }
    }
}

/// The waiting changes, and their page if it is urgent or due.
fn next_page(
    shards: &Shards,
    shard: &Shard,
    query: &v1::ExcerptQuery,
    is_due: bool,
) -> Result<(ExcerptNews, Option<v1::ExcerptPage>), String> {
    let map = shards.map();
    let known = map.names().len() as u64;
    if query.page == Some(0) && known < query.shards {
        return Err("it does not know the newest shard yet".to_owned());
    }
    let mut state = shard.answering_replica()?;
    let news = state.prepare_excerpt(query, known, |filter| map.is_only_in(filter, shard.index));
    let news = news.ok_or("the stream has ended")?;
    let page = (is_due || news == ExcerptNews::Rows).then(|| state.take_excerpt(query));
    Ok((news, page.flatten()))
}
