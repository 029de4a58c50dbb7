//! The failed records of a producer. Each of its clones reports them in its next flush.

use crate::{FlushError, ProduceError};

#[derive(Default)]
pub(crate) struct Failures {
    /// The number of all failed records.
    count: u64,
    /// The count at the last flush of any clone.
    reported: u64,
    /// The first error after a flush.
    first: Option<ProduceError>,
}

impl Failures {
    pub fn add(&mut self, records: u32, error: &ProduceError) {
        if self.count == self.reported {
            self.first = Some(error.clone());
        }
        self.count += u64::from(records);
    }

    pub fn reported(&self) -> u64 {
        self.reported
    }

    /// Fails if more than `known` records have failed.
    pub fn report_since(&mut self, known: u64) -> Result<(), FlushError> {
        self.reported = self.count;
        let failed = self.count - known;
        self.first.clone().filter(|_| failed > 0).map_or(Ok(()), |first| Err(FlushError { failed, first }))
    }
}
