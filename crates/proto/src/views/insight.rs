//! Converts explanations, events, the activity of a cluster, and the reasons against stopping a broker.

use highwater_views::{
    Activity, BrokerActivity, ClientActivity, ClusterEvent, Explanation, Finding, GroupActivity, LagCheck, Severity,
    StopBlocker, TopicActivity,
};

use crate::{convert, convert_enum, v1};

convert! { Explanation = v1::ExplainResponse { summary, findings, facts } }

convert! { Finding = v1::Finding { code, severity, subjects, what, since: since_ms, why, advice, commands, checks } }

// A severity that only a later version knows may be a bad one.
convert_enum! { Severity = v1::Severity { Outage, Risk, Notice } Unspecified => Risk }

convert! { LagCheck = v1::LagCheck { partition, name, passed, detail } }

convert! { ClusterEvent = v1::ClusterEvent { at: at_ms, kind, text } }

convert! { StopBlocker = v1::StopBlocker { code, topic, partitions, message } }

convert! { Activity = v1::DescribeActivityResponse { brokers, topics, groups, clients } }

convert! {
    BrokerActivity = v1::BrokerActivity {
        broker: broker_id,
        status, leads, replicas, bytes_in_per_second, bytes_out_per_second, connections, free_bytes, total_bytes,
        produce_p99: produce_p99_us with microseconds,
        fsync_p99: fsync_p99_us with microseconds,
    }
}

convert! {
    TopicActivity = v1::TopicActivity {
        topic, partitions, size_bytes, bytes_in_per_second, records_in_per_second, bytes_out_per_second,
        records_out_per_second,
    }
}

convert! {
    GroupActivity = v1::GroupActivity {
        group: group_id, state, members, lag, lag_time: lag_ms, catch_up_rate, last_commit: last_commit_ms, topics,
    }
}

convert! {
    ClientActivity = v1::ClientActivity {
        client_id, software, principal, address, connections, bytes_in_per_second, records_in_per_second,
        bytes_out_per_second, batch_bytes, errors, last_error, requests_per_second, busiest_api,
    }
}

mod microseconds {
    use std::time::Duration;

    pub fn into_wire(time: Option<Duration>) -> Option<u64> {
        time.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
    }

    pub fn from_wire(microseconds: Option<u64>) -> Option<Duration> {
        microseconds.map(Duration::from_micros)
    }
}
