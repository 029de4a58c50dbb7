//! Records that were removed from a batch because the leader rejected them one by one (KIP-467). The rest of the batch
//! is sent again without them.

use crate::ProduceError;

/// The rejected records of one batch, by their index in the batch as it was first sent.
///
/// Example: the leader rejects the records 1 and 3 of the records 0 to 4. The batch is sent again with the records 0, 2
/// and 4, which now have the indexes 0, 1 and 2. If the leader then rejects index 1, that is record 2 of the first
/// batch.
#[derive(Debug, Clone, Default)]
pub(crate) struct RejectedRecords {
    /// Sorted by index.
    errors: Vec<(u32, ProduceError)>,
}

impl RejectedRecords {
    pub fn len(&self) -> usize {
        self.errors.len()
    }

    pub fn first(&self) -> Option<&ProduceError> {
        self.errors.first().map(|(_, error)| error)
    }

    /// Adds rejected records. Their indexes are those in the batch as it was last sent, without the records that were
    /// rejected before.
    pub fn add(&mut self, rejected: impl IntoIterator<Item = (u32, ProduceError)>) {
        let more: Vec<_> = rejected.into_iter().map(|(index, error)| (self.first_index(index), error)).collect();
        self.errors.extend(more);
        self.errors.sort_by_key(|(index, _)| *index);
    }

    /// Converts an index in the batch as it is now to the index in the first batch.
    fn first_index(&self, index: u32) -> u32 {
        self.errors.iter().fold(index, |index, (rejected, _)| if *rejected <= index { index + 1 } else { index })
    }

    /// Returns the record's index in the batch without the rejected ones. `Err` if the record itself was rejected.
    pub fn index_now(&self, first_index: u32) -> Result<u32, &ProduceError> {
        match self.errors.binary_search_by_key(&first_index, |(index, _)| *index) {
            Ok(at) => Err(&self.errors[at].1),
            Err(before) => Ok(first_index - before as u32),
        }
    }
}

#[cfg(test)]
mod tests {
    use highwater_types::ErrorCode;

    use super::*;

    #[test]
    fn records_keep_their_index_however_often_others_are_rejected() {
        let reject = |index: u32| (index, ProduceError::unsent("t", ErrorCode::InvalidRecord, format!("{index}")));
        let mut rejected = RejectedRecords::default();
        assert_eq!(rejected.index_now(4), Ok(4));
        rejected.add([reject(1), reject(3)]);
        // After the first rejection the records 0, 2, 4, 5, 6 and 7 are left: index 1 is record 2, and index 4 is
        // record 6.
        rejected.add([reject(1), reject(4)]);
        let now: Vec<_> = (0..8).map(|index| rejected.index_now(index).ok()).collect();
        assert_eq!(now, [Some(0), None, None, None, Some(1), Some(2), None, Some(3)]);
        assert_eq!((rejected.len(), &*rejected.first().unwrap().message), (4, "1"));
    }
}
