//! The Java client's fetch session with one broker (KIP-227). librdkafka has none.

use std::collections::BTreeMap;

use highwater_types::TopicId;
use kafka_protocol::error::ResponseError;

/// A consumer's fetch parameters for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wanted {
    pub topic_id: TopicId,
    pub offset: i64,
    pub leader_epoch: i32,
}

/// The contents of one Fetch request.
#[derive(Debug, PartialEq, Eq)]
pub struct FetchPlan {
    pub session_id: i32,
    pub session_epoch: i32,
    pub send: BTreeMap<i32, Wanted>,
    pub forget: Vec<(TopicId, i32)>,
}

impl FetchPlan {
    pub fn without_session(send: BTreeMap<i32, Wanted>) -> Self {
        Self { session_id: 0, session_epoch: -1, send, forget: Vec::new() }
    }
}

#[derive(Debug, Default)]
pub struct FetchSession {
    id: i32,
    /// 0: the next request is a full one, and asks for a new session.
    epoch: i32,
    partitions: BTreeMap<i32, Wanted>,
}

impl FetchSession {
    /// Plans the next request. An incremental one has only what differs from the request before it.
    pub fn plan(&mut self, wanted: BTreeMap<i32, Wanted>) -> FetchPlan {
        let before = std::mem::replace(&mut self.partitions, wanted.clone());
        let mut plan = FetchPlan { session_id: self.id, session_epoch: self.epoch, send: wanted, forget: Vec::new() };
        if self.epoch > 0 {
            plan.send.retain(|partition, wanted| before.get(partition) != Some(wanted));
            let stays = |partition, id| self.partitions.get(&partition).is_some_and(|wanted| wanted.topic_id == id);
            let all = before.iter().map(|(partition, was)| (was.topic_id, *partition));
            plan.forget = all.filter(|(id, partition)| !stays(*partition, *id)).collect();
        }
        plan
    }

    /// Applies a response with these partitions. Returns whether the client uses it: it drops a response with a
    /// partition that it did not ask for, and a response to a full request that lacks one.
    pub fn on_response(
        &mut self,
        error: Option<ResponseError>,
        session_id: i32,
        partitions: &[(TopicId, i32)],
    ) -> bool {
        let is_wanted = |(id, partition): &(TopicId, i32)| {
            self.partitions.get(partition).is_some_and(|wanted| wanted.topic_id == *id)
        };
        let is_full = self.epoch == 0;
        let is_valid = partitions.iter().all(is_wanted) && (!is_full || partitions.len() == self.partitions.len());
        (self.id, self.epoch) = match error {
            Some(ResponseError::FetchSessionIdNotFound) => (0, 0),
            Some(_) => (self.id, 0),
            None if !is_valid && !is_full => (self.id, 0),
            None if !is_valid || session_id == 0 => (0, 0),
            None if is_full => (session_id, 1),
            None => (self.id, self.epoch.checked_add(1).unwrap_or(1)),
        };
        error.is_none() && is_valid
    }

    /// Notes that the request got no response. The next request closes the session and asks for a new one.
    pub fn on_disconnect(&mut self) {
        self.epoch = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOPIC: TopicId = TopicId::from_u128(1);

    fn wanted(offsets: &[(i32, i64)]) -> BTreeMap<i32, Wanted> {
        let one = |(partition, offset): &(i32, i64)| {
            (*partition, Wanted { topic_id: TOPIC, offset: *offset, leader_epoch: 0 })
        };
        offsets.iter().map(one).collect()
    }

    fn established() -> FetchSession {
        let mut session = FetchSession::default();
        session.plan(wanted(&[(0, 5), (1, 5), (2, 5)]));
        assert!(session.on_response(None, 77, &[(TOPIC, 0), (TOPIC, 1), (TOPIC, 2)]));
        session
    }

    #[test]
    fn an_incremental_request_has_only_the_changes() {
        let plan = established().plan(wanted(&[(0, 5), (1, 9)]));
        let expected =
            FetchPlan { session_id: 77, session_epoch: 1, send: wanted(&[(1, 9)]), forget: vec![(TOPIC, 2)] };
        assert_eq!(plan, expected);
    }

    #[test]
    fn a_full_request_follows_an_error_or_an_unwanted_partition() {
        let next_after = |error, partitions: &[(TopicId, i32)]| {
            let mut session = established();
            session.plan(wanted(&[(0, 5)]));
            assert!(!session.on_response(error, 77, partitions));
            let plan = session.plan(wanted(&[(0, 5)]));
            (plan.session_id, plan.session_epoch, plan.send.len())
        };
        assert_eq!(next_after(Some(ResponseError::FetchSessionIdNotFound), &[]), (0, 0, 1));
        assert_eq!(next_after(Some(ResponseError::InvalidFetchSessionEpoch), &[]), (77, 0, 1));
        assert_eq!(next_after(None, &[(TOPIC, 2)]), (77, 0, 1));
    }
}
