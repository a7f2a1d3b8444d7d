//! Ends the copy of days that no node has whole. They would block erasures and moves for ever.
//!
//! `remains on all nodes ─► **lost days**, on the leader ─► day copy of the others`. Each row of a
//! partial copy is right. The leader collects all of them before it calls its day whole, so the
//! others end with the same rows when they continue their copies.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::raft::v1::{SectionPage, SectionPageQuery};
use meridian_shard::history::{DAY_MS, day_of_section};
use meridian_shard::log;

use super::{AskPage, DayCopy, DayCopyError};
use crate::history::lacking_days::{lacking_on_all, propose};
use crate::shards::{GroupBackend, Question, Respondent, Shard, Shards};

/// The leader tries to give up a day when all members have lacked it for so long.
const LOSS_DELAY: Duration = Duration::from_secs(60);

/// The question for a page of a partial copy. It must not keep the store open.
pub(super) struct AskRemains(pub(super) Weak<GroupBackend>);

impl Question for AskRemains {
    const NAME: &'static str = "day_remains";
    const ATTEMPT_TIMEOUT: Duration = AskPage::ATTEMPT_TIMEOUT;
    const INCLUDES_ASIDE: bool = true;
    type Query = SectionPageQuery;
    type Answer = SectionPage;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let storage = (self.0.upgrade()).and_then(|backend| backend.storage().cloned());
        let (storage, name) = (storage.ok_or("it is stopping")?, shard.name.clone());
        let page = runtime::blocking(move || storage.read_remains(&name, &query)).await;
        let page = page.map_err(|error| error.to_string())?;
        page.ok_or_else(|| "it may have the whole day".to_owned())
    }
}

impl DayCopy<'_> {
    /// `since` remembers for each day from when all members have lacked it.
    pub(super) async fn give_up_lost(&self, since: &mut BTreeMap<i64, Instant>) {
        if !self.shard.leading.leads() {
            return since.clear();
        }
        let lost = lacking_on_all(self.shard).await;
        since.retain(|day, _| lost.contains(day));
        for section in self.shard.reader.lacking_sections() {
            if let Some(day) = day_of_section(&section).filter(|day| lost.contains(day))
                && runtime::since(*since.entry(day).or_insert_with(runtime::now)) >= LOSS_DELAY
            {
                since.remove(&day);
                if let Err(error) = self.give_up(day, &section).await {
                    tracing::debug!(shard = self.shard.name, %error, "Could not give up a day yet");
                }
            }
        }
    }

    /// Fails if a node has the whole day, or does not answer.
    async fn give_up(&self, day: i64, section: &[u8]) -> Result<(), DayCopyError> {
        let (shard, term) = (self.shard, self.shard.group.status().term);
        let Some(query) = self.next_query(section).await? else {
            return Ok(());
        };
        for node in self.sources() {
            self.collect_remains(node, &query).await?;
        }
        let change = log::ChangeHistory {
            lost_days: vec![day],
            ..Default::default()
        };
        // The snapshot of another leader may have deleted the collected rows.
        let still_leads = || shard.leading.leads() && shard.group.status().term == term;
        if !(still_leads() && propose(shard, change).await && still_leads()) {
            return Err(DayCopyError::Lagging);
        }
        // An empty last page ends the copy.
        self.write(query, SectionPage::default()).await?;
        metrics::counter!("meridian_history_days_lost_total").increment(1);
        tracing::error!(
            shard = shard.name,
            starts_ms = day * DAY_MS,
            "Gave up the missing part of a day of the history, because no replica has it any more: only a backup can bring it back"
        );
        Ok(())
    }

    async fn collect_remains(
        &self,
        node: NodeId,
        query: &SectionPageQuery,
    ) -> Result<(), DayCopyError> {
        let first_key = query.gap.as_ref().and_then(|gap| gap.next_key.clone());
        let mut next = query.clone();
        while next.gap.as_ref().is_some_and(|gap| gap.next_key.is_some()) {
            self.check_room()?;
            let asked = (self.shard).ask_node::<AskRemains>(node, &next, Respondent::Replica);
            let mut page = asked.await.map_err(DayCopyError::NoSource)?;
            // The stored gap stays where it is, because other nodes may have rows between these.
            next.gap.get_or_insert_default().next_key =
                std::mem::replace(&mut page.next_key, first_key.clone());
            self.write(query.clone(), page).await?;
        }
        Ok(())
    }
}
