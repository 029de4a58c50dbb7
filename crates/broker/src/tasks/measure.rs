//! Samples the broker's counters periodically. Reports compare the current values with these samples.

use std::sync::Arc;
use std::time::Duration;

use highwater_replica::every;

use crate::coordinator::Coordinators;
use crate::insight::Observer;
use crate::insight::{self, SAMPLE_PERIOD};

pub(crate) async fn run(observer: Arc<Observer>) {
    let mut interval = every(SAMPLE_PERIOD);
    loop {
        interval.tick().await;
        insight::sample(&observer).await;
    }
}

pub(crate) async fn run_for_lags(observer: Arc<Observer>, coordinators: Arc<Coordinators>) {
    let progress_time = Duration::from_millis(observer.config.settings.progress_time_max_ms);
    let mut interval = every(insight::lag_period(progress_time));
    loop {
        interval.tick().await;
        insight::sample_lags(&observer, &coordinators).await;
    }
}
