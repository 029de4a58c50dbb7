//! Reports of brokers about themselves, for the active controller. The reports are not part of the metadata: the
//! controller keeps them in memory.

use std::collections::BTreeMap;

use highwater_types::BrokerId;

/// The newest report of each broker that has sent one.
#[derive(Debug, Clone, Default)]
pub struct BrokerReports<T> {
    brokers: BTreeMap<BrokerId, T>,
    count: u64,
}

impl<T> BrokerReports<T> {
    /// Replaces the report of a broker by a newer one.
    pub fn set(&mut self, broker: BrokerId, report: T) {
        self.brokers.insert(broker, report);
        self.count += 1;
    }

    pub fn get(&self, broker: BrokerId) -> Option<&T> {
        self.brokers.get(&broker)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (BrokerId, &T)> {
        self.brokers.iter().map(|(broker, report)| (*broker, report))
    }

    /// Returns the number of reports so far. While it stays the same, nothing has changed.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }
}

impl<T> FromIterator<(BrokerId, T)> for BrokerReports<T> {
    fn from_iter<I: IntoIterator<Item = (BrokerId, T)>>(brokers: I) -> Self {
        let mut reports = Self { brokers: BTreeMap::new(), count: 0 };
        brokers.into_iter().for_each(|(broker, report)| reports.set(broker, report));
        reports
    }
}
